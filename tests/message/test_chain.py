"""What a message takes over from the one that caused it, by the rules of W3C Trace Context."""

from dataclasses import replace

import pytest

from postroom import Message
from postroom.message.chain import caused_by, chained
from postroom.message.cloudevents import event_of

PARENT = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01"
OTHER = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"
CAUSE = Message(
    type="cause",
    payload=b"",
    headers={
        "correlation-id": "request-7",
        "causation-id": "grandparent",
        "traceparent": PARENT,
        "tracestate": "vendor=1",
        "postroom-seq": "12",
        "postroom-replay": "12",
        "tenant": "blue",
    },
)


def headers(cause: dict[str, str] | Message, **own: str) -> dict[str, str]:
    """Return the headers of a message with these of its own, after that cause."""
    if not isinstance(cause, Message):
        cause = Message(type="cause", payload=b"", id="cause", headers=cause)
    made = Message(
        type="made",
        payload=b"",
        headers={name.replace("_", "-"): text for name, text in own.items()},
    )
    with caused_by(cause):
        return dict(chained(made).headers)


def test_a_message_belongs_to_the_chain_and_the_trace_of_its_cause() -> None:
    assert headers(CAUSE) == {
        "causation-id": CAUSE.id,
        "correlation-id": "request-7",
        "traceparent": PARENT,
        "tracestate": "vendor=1",
    }


def test_without_a_cause_nothing_is_added() -> None:
    made = Message(type="made", payload=b"")

    with caused_by(CAUSE):
        pass

    assert chained(made) is made


def test_the_first_message_of_a_chain_gives_its_name_to_it() -> None:
    assert headers({}) == {"causation-id": "cause", "correlation-id": "cause"}


def test_headers_of_its_own_come_first() -> None:
    assert headers(CAUSE, correlation_id="mine", causation_id="theirs") == {
        "causation-id": "theirs",
        "correlation-id": "mine",
        "traceparent": PARENT,
        "tracestate": "vendor=1",
    }


@pytest.mark.parametrize("name", ["traceparent", "Traceparent"])
def test_the_state_of_a_trace_stays_with_its_own_parent(name: str) -> None:
    """A span of the handler's that goes along keeps the foreign vendor's state out."""
    found = headers(CAUSE, **{name: OTHER})

    assert found[name] == OTHER
    assert "tracestate" not in found
    assert len(found) == 3


@pytest.mark.parametrize(
    "parent",
    [
        "",
        "ff" + PARENT[2:],
        PARENT.upper(),
        PARENT.replace("4bf92f3577b34da6a3ce929d0e0e4736", "0" * 32),
        PARENT.replace("00f067aa0ba902b7", "0" * 16),
        PARENT[:-1],
        f"{PARENT}-more",
    ],
)
def test_a_broken_trace_ends_with_its_state(parent: str) -> None:
    found = headers({"traceparent": parent, "tracestate": "vendor=1"})

    assert set(found) == {"causation-id", "correlation-id"}


def test_names_may_come_in_any_case_and_from_later_versions() -> None:
    found = headers({"TraceParent": f"cc{PARENT[2:]}-more", "TraceState": "a=1"})

    assert (found["traceparent"], found["tracestate"]) == (f"cc{PARENT[2:]}-more", "a=1")


def test_a_copy_of_the_cause_is_caused_by_it() -> None:
    """It is a message of its own, though it has all headers of the one that it was made from."""
    made = replace(CAUSE, id="new", type="made")

    with caused_by(CAUSE):
        found = chained(made).headers

    assert found["causation-id"] == CAUSE.id
    assert (found["correlation-id"], found["tenant"]) == ("request-7", "blue")
    assert "postroom-seq" not in found
    assert "postroom-replay" not in found


def test_a_copy_of_a_cloudevent_is_another_event() -> None:
    cause = event_of(CAUSE, "/shop")
    made = replace(cause, id="new", type="made")

    with caused_by(cause):
        found = chained(made).headers

    assert set(found) == {"causation-id", "correlation-id", "traceparent", "tracestate", "tenant"}


def test_foreign_ids_cannot_make_a_put_fail() -> None:
    cause = Message(type="cause", payload=b"", id="a\0\ud800", headers={})

    assert headers(cause)["causation-id"] == r"a\x00\ud800"
    assert headers(Message(type="cause", payload=b"", id="")) == {}
