"""A message becomes a CloudEvent and is understood again, by rules of the specification."""

import json
import re
from base64 import b64encode
from dataclasses import replace
from datetime import datetime

from hypothesis import assume, given
from hypothesis import strategies as st

from postroom.codecs import received
from postroom.codecs.envelope import ENVELOPE, flaw
from postroom.message import Message, new_id
from postroom.message.cloudevents import OURS, Binding, event_of, understood

TEXT = st.text(max_size=20)
NAMES = st.sampled_from(
    ["ce-subject", "ce-x1", "traceparent", "tracestate", "correlation-id", "causation-id", "plain"]
)
MESSAGES = st.builds(
    Message,
    type=st.text(min_size=1, max_size=20),
    payload=st.binary(max_size=20),
    content_type=st.just("application/json") | TEXT,
    key=st.none() | TEXT,
    headers=st.dictionaries(NAMES, TEXT),
)
SOURCES = st.from_regex(r"[a-z/:.]{1,20}", fullmatch=True)


@given(MESSAGES, SOURCES)
def test_who_knows_the_event_alone_understands_the_message(message: Message, source: str) -> None:
    """What is left where nothing but the attributes travels, as from another program."""
    assume(message.key is None or re.fullmatch(r"[^\x00-\x1f\x7f-\x9f]+", message.key))
    event = event_of(message, source)
    attributes = {name: text for name, text in event.headers.items() if name.startswith("ce-")}
    bare = Message(
        id="",
        type="a-topic",
        payload=event.payload,
        content_type=event.content_type,
        headers=attributes,
    )

    found = understood(bare)

    assert (found.type, found.payload, found.key) == (message.type, message.payload, message.key)
    assert found.content_type == message.content_type
    assert found.id == f"{source} {message.id}"
    for name, text in message.headers.items():
        if name != "plain" and text and text.isprintable():
            assert found.headers[name] == text


@given(MESSAGES, SOURCES)
def test_an_envelope_says_the_same_as_headers(message: Message, source: str) -> None:
    """The consumer gets the same message from each sender and mode."""
    event = event_of(message, source)
    attributes = {name: text for name, text in event.headers.items() if name.startswith("ce-")}
    members = {name.removeprefix("ce-"): text for name, text in attributes.items()}
    members |= {
        "datacontenttype": event.content_type or "application/json",
        "data_base64": b64encode(event.payload).decode(),
    }
    bare = Message(id="", type="a-topic", payload=b"", headers={})

    beside = replace(
        bare, payload=event.payload, content_type=members["datacontenttype"], headers=attributes
    )
    within = replace(bare, payload=json.dumps(members).encode(), content_type=ENVELOPE)

    assert received(within, typed=False) == received(beside, typed=False)


ODD = st.dictionaries(
    st.sampled_from(["id", "source", "type", "datacontenttype", "data", "data_base64", "x", "X y"]),
    st.none() | st.booleans() | st.integers() | st.floats() | TEXT | st.lists(TEXT, max_size=2),
)


@given(
    st.binary(max_size=50) | ODD.map(lambda odd: json.dumps({"specversion": "1.0", **odd}).encode())
)
def test_an_odd_envelope_is_an_event_or_has_no_id(payload: bytes) -> None:
    found = received(Message(id="7", type="t", payload=payload, content_type=ENVELOPE), typed=False)

    assert bool(found.id) is (flaw(found) is None)
    assert found.id != "7"


@given(MESSAGES, SOURCES)
def test_our_own_event_stays_the_message_that_it_is(message: Message, source: str) -> None:
    event = event_of(message, source)

    assert understood(event) is event
    assert event.with_headers(message.headers) == message


@given(MESSAGES, SOURCES)
def test_every_attribute_is_as_the_specification_wants_it(message: Message, source: str) -> None:
    event = event_of(message, source)

    made = {name: text for name, text in event.headers.items() if name not in message.headers}
    assert made.keys() >= {OURS, "ce-specversion", "ce-id", "ce-source", "ce-type", "ce-time"}
    for name, text in made.items():
        assert name == OURS or re.fullmatch(r"ce-[a-z0-9]{1,20}", name)
        assert text
        assert name == "ce-type" or not re.search(r"[\x00-\x1f\x7f-\x9f]", text)
    assert datetime.fromisoformat(made["ce-time"]).utcoffset() is not None


@given(st.text(alphabet="ce-_:Eid1\0", max_size=12), st.sampled_from([("ce_",), ("ce-", "ce_")]))
def test_a_binding_reads_what_it_writes(name: str, prefixes: tuple[str, ...]) -> None:
    binding = Binding(*prefixes)

    sent = binding.sent(name)

    assert sent is None or binding.received(sent) == name


def test_two_sources_may_use_the_same_id() -> None:
    ids = set[str]()
    for source in ("/shop", "/billing"):
        headers = {
            "ce-specversion": "1.0",
            "ce-id": "1",
            "ce-source": source,
            "ce-type": "t",
        }
        ids.add(understood(Message(id="1", type="x", payload=b"", headers=headers)).id)

    assert ids == {"/shop 1", "/billing 1"}


def test_the_time_is_that_of_the_id_and_the_same_for_every_copy() -> None:
    """The example of RFC 9562 says when it was made."""
    message = Message(id="017f22e2-79b0-7cc3-98c4-dc0c0c07398f", type="t", payload=b"")

    assert event_of(message, "/shop").headers["ce-time"] == "2022-02-22T19:22:22.000Z"
    assert "ce-time" not in event_of(Message(id="7", type="t", payload=b""), "/s").headers
    assert "ce-time" in event_of(Message(id=str(new_id()), type="t", payload=b""), "/s").headers
