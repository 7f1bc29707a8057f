"""How CloudEvents look on the wire: the examples of the specification, and its rules."""

from typing import Any

import pytest

from postroom.brokers.kafka import mapping as kafka
from postroom.brokers.nats import mapping as nats
from postroom.brokers.rabbitmq import frames
from postroom.brokers.rabbitmq import mapping as rabbitmq
from postroom.brokers.redis import mapping as redis
from postroom.errors import SettingsError
from postroom.message import Message
from postroom.message.cloudevents import event_of
from postroom.policies.route import Route
from postroom.settings import Settings

EVENT = event_of(
    Message(
        id="017f22e2-79b0-7cc3-98c4-dc0c0c07398f",
        type="shop.order-placed",
        topic="orders",
        payload=b"{}",
        key="42",
        headers={"ce-subject": "Euro € 😀", "correlation-id": "c"},
    ),
    "/shop",
)
ATTRIBUTES = {
    "specversion": "1.0",
    "id": "017f22e2-79b0-7cc3-98c4-dc0c0c07398f",
    "source": "/shop",
    "type": "shop.order-placed",
    "time": "2022-02-22T19:22:22.000Z",
    "partitionkey": "42",
    "correlationid": "c",
    "subject": "Euro € 😀",
}


def test_kafka_has_prefixed_headers_and_the_content_type_beside_them() -> None:
    found = {name: (data or b"").decode() for name, data in kafka.record_of(EVENT).headers}

    assert {f"ce_{name}": text for name, text in ATTRIBUTES.items()}.items() <= found.items()
    assert found["content-type"] == "application/json"
    assert "ce_datacontenttype" not in found


def test_nats_encodes_values_as_the_specification_shows() -> None:
    found = nats.encode(EVENT, stream=b"s", limit=100_000).after.decode()

    plain = {**ATTRIBUTES, "subject": "Euro%20%E2%82%AC%20%F0%9F%98%80"}
    for name, text in plain.items():
        assert f"\r\nce-{name}: {text}\r\n" in found
    assert "\r\nce-datacontenttype: application/json\r\n" in found


def test_rabbitmq_has_prefixed_headers_and_the_content_type_as_a_property() -> None:
    flags, pieces = rabbitmq.properties_of(EVENT, bytes(8))
    _, found = frames.read_header(bytes(12) + flags.to_bytes(2) + b"".join(pieces))

    texts = {name.decode(): frames.as_text(value) for name, value in found.headers.items()}
    assert {
        f"cloudEvents:{name}": text for name, text in ATTRIBUTES.items()
    }.items() <= texts.items()
    assert found.text(frames.CONTENT_TYPE) == "application/json"
    assert "cloudEvents:datacontenttype" not in texts


def _kafka(attributes: dict[str, str]) -> Message:
    headers = [(f"ce_{name}", text.encode()) for name, text in attributes.items()]
    return kafka.message_of("t", None, b"{}", [*headers, ("content-type", b"text/x")])


def _nats(attributes: dict[str, str]) -> Message:
    lines = "".join(f"Ce-{name.title()}: {text}\r\n" for name, text in attributes.items())
    raw = f"NATS/1.0\r\n{lines}CE-DATACONTENTTYPE: text/x\r\n\r\n"
    return nats.ParsedMessage(b"t", raw.encode(), b"{}").message


def _rabbitmq(prefix: str, attributes: dict[str, str]) -> Message:
    headers = {f"{prefix}{name}".encode(): frames.text_value(t) for name, t in attributes.items()}
    fields = {frames.CONTENT_TYPE: frames.short("text/x"), frames.MESSAGE_ID: frames.short("7")}
    return rabbitmq.message_of(frames.Properties(fields=fields, headers=headers), b"t", b"{}")


def _redis(prefix: str, attributes: dict[str, str]) -> Message:
    fields = [
        f"{prefix}{part}" if n % 2 == 0 else part
        for pair in attributes.items()
        for n, part in enumerate(pair)
    ]
    own = ["ce-datacontenttype", "text/x", "payload", "{}"]
    return redis.message_of("t", [part.encode() for part in (*fields, *own)])


READERS: dict[str, Any] = {
    "kafka": _kafka,
    "nats": _nats,
    "rabbitmq": lambda attributes: _rabbitmq("cloudEvents:", attributes),
    "rabbitmq for JMS": lambda attributes: _rabbitmq("cloudEvents_", attributes),
    "rabbitmq with Knative": lambda attributes: _rabbitmq("ce-", attributes),
    "redis": lambda attributes: _redis("ce-", attributes),
    "redis like kafka": lambda attributes: _redis("ce_", attributes),
}


@pytest.mark.parametrize("read", READERS.values(), ids=READERS)
def test_the_example_of_the_specification_is_understood(read: Any) -> None:
    found = read(
        {
            "specversion": "1.0",
            "type": "com.example.someevent",
            "time": "2018-04-05T03:56:24Z",
            "id": "1234-1234-1234",
            "source": "/mycontext/subcontext",
            "partitionkey": "k",
            "traceparent": "00-0af7651916cd43dd8448eb211c80319c-b9c7c989f97918e1-01",
        }
    )

    assert found.id == "/mycontext/subcontext 1234-1234-1234"
    assert (found.type, found.key, found.payload) == ("com.example.someevent", "k", b"{}")
    assert found.content_type == "text/x"
    assert found.headers["ce-time"] == "2018-04-05T03:56:24Z"
    assert found.headers["traceparent"].startswith("00-0af7")


@pytest.mark.parametrize("read", READERS.values(), ids=READERS)
def test_what_lacks_a_required_attribute_is_no_cloud_event(read: Any) -> None:
    found = read({"specversion": "1.0", "type": "com.example.someevent", "id": "1"})

    assert found.type == "t"
    assert found.id in {"", "7"}


@pytest.mark.parametrize(
    ("written", "text"),
    [
        (b"Euro%20%E2%82%AC%20%F0%9F%98%80", "Euro € 😀"),
        (b"%e2%82%ac", "€"),
        (b"%41", "A"),
        (b'"in \\"quotes\\" and \\\\"', 'in "quotes" and \\'),
        (b"%C0%A0", "\\xc0\\xa0"),
        (b"100%", "100%"),
    ],
)
def test_values_of_nats_are_decoded_once(written: bytes, text: str) -> None:
    """What is no UTF-8 cannot be told by its text, but stops nothing."""
    raw = b"NATS/1.0\r\nce-subject: %b\r\n\r\n" % written

    assert nats.ParsedMessage(b"t", raw, b"").message.headers == {"ce-subject": text}


@pytest.mark.parametrize("source", ["", "my shop", "a\nb"])
def test_a_source_that_no_event_can_have_is_refused(source: str) -> None:
    with pytest.raises(ValueError, match="not a valid event source"):
        Route(cloudevents=source)


def test_a_wrong_source_in_the_settings_names_its_place(tmp_path: Any) -> None:
    path = tmp_path / "postroom.toml"
    path.write_text('[[routes]]\ncloudevents = "my shop"\n')

    with pytest.raises(SettingsError, match=r"routes\[0\].*not a valid event source"):
        Settings.load(path, {})
