"""What Postroom writes to Service Bus, and how it reads what other AMQP 1.0 clients encode."""

import json
from uuid import UUID

import pytest
from azure.servicebus import ServiceBusReceivedMessage

from postroom.brokers.servicebus import rejection
from postroom.brokers.servicebus.mapping import decode, encode
from postroom.brokers.servicebus.names import Source
from postroom.errors import RefusedForGood
from postroom.message import Message
from tests.brokers.producing import text_headers
from tests.support.servers import missing

GUID = "0f8fad5b-d9cb-469f-a165-70867728950e"
TRACE = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"


def encoded(**fields):
    return encode(Message(**{"id": GUID, "type": "shop.placed", "payload": b"{}", **fields}))


def raw(**fields):
    """Encode with Qpid Proton, which shares no code with the SDK."""
    try:
        import proton  # noqa: PLC0415
    except ImportError:
        missing("python-qpid-proton")
    message = proton.Message()
    message.inferred = isinstance(fields.get("body"), bytes)
    for name, value in fields.items():
        setattr(message, name, value)
    return ServiceBusReceivedMessage.from_bytes(bytes(message.encode()))


def foreign(**fields):
    return decode(raw(**fields), "orders")


def test_the_fields_go_to_the_system_properties():
    headers = {"traceparent": TRACE, "correlation-id": "c1", "ce-source": "/shop", "tenant": "a"}
    sent = encoded(key="order-7", version=3, headers=headers)

    assert (sent.message_id, sent.subject, sent.session_id) == (GUID, "shop.placed", "order-7")
    assert (sent.content_type, sent.correlation_id) == ("application/json", "c1")
    assert sent.application_properties == {
        "traceparent": TRACE,
        "Diagnostic-Id": TRACE,
        "correlation-id": "c1",
        "cloudEvents_source": "/shop",
        "tenant": "a",
        "postroom-version": "3",
    }


def test_the_short_form_never_changes():
    """Another form would move a key to another session in the middle of an upgrade."""
    assert (
        encoded(key="k" * 129).session_id == "k" * 40 + "~2eb08ef7a4c1d1310366ce5f4e8835e6227d27eb"
    )


@pytest.mark.parametrize(
    ("text", "fits"), [("k" * 128, True), ("k" * 129, False), ("🚚" * 64, True), ("🚚" * 65, False)]
)
def test_the_limit_of_128_counts_utf_16_code_units(text, fits):
    sent = encoded(id=text, key=text)

    assert (sent.message_id == text, sent.session_id == text) == (fits, fits)
    assert len(sent.session_id.encode("utf-16-le")) <= 256
    assert sent.application_properties == (
        {} if fits else {"postroom-id": text, "postroom-key": text}
    )


def test_only_a_replay_gets_another_message_id():
    def message_id(name, **labels):
        headers = {f"postroom-{label}": value for label, value in labels.items()}
        return encoded(id=name, headers=headers).message_id

    assert message_id(GUID, outbox="a", seq="1", epoch="2") == GUID
    assert message_id(GUID, replay="7", epoch="1") == message_id(GUID, replay="7", epoch="2")
    assert len({message_id(GUID), message_id(GUID, replay="7"), message_id(GUID, replay="8")}) == 3


def test_messages_without_a_key_share_sixteen_sessions_in_runs():
    sessions = [encoded(headers={"postroom-seq": str(seq)}).session_id for seq in range(0, 400, 5)]

    assert (len(set(sessions)), sessions[0]) == (16, sessions[1])
    assert encoded(key=sessions[0]).session_id not in sessions


@pytest.mark.parametrize(
    ("fields", "reason"),
    [
        ({"headers": {"a": "ä" * 17_000}}, "header 'a'.*32 KB"),
        ({"headers": dict.fromkeys("abc", "x" * 30_000)}, "64 KB"),
        ({"version": 2**63}, "64 bits"),
        *(({name: "\ud83d"}, "Unicode") for name in ("id", "key", "type", "content_type")),
        ({"headers": {"\ud83d": ""}}, "Unicode"),
    ],
)
def test_what_the_service_cannot_carry_is_refused(fields, reason):
    with pytest.raises(RefusedForGood, match=reason):
        encoded(**fields)


@pytest.mark.parametrize("message_id", [GUID, UUID(GUID)])
def test_a_message_of_a_dotnet_sender_is_understood(message_id):
    properties = {"Diagnostic-Id": TRACE, "Priority": 5, "Urgent": True, "Note": None}
    body = b'{"OrderId":7}'

    found = foreign(id=message_id, subject="OrderPlaced", body=body, properties=properties)

    assert (found.id, found.type, found.payload, found.key) == (GUID, "OrderPlaced", body, None)
    assert text_headers(found) == {"traceparent": TRACE, "Priority": "5", "Urgent": "true"}


def test_missing_and_invalid_fields_have_defaults():
    properties = {"postroom-version": "x", "postroom-expires-at": "9" * 30, "b": b"\xff"}

    found = foreign(properties=properties, group_id="order-7", correlation_id=12)

    assert (found.id, found.type, found.payload, found.key) == ("", "orders", b"", "order-7")
    assert (found.version, found.expires_at) == (None, None)
    assert text_headers(found) == {"b": r"\xff", "correlation-id": "12"}


@pytest.mark.parametrize(
    ("body", "payload"),
    [("grüß", "grüß".encode()), ({"n": [1, "a", None]}, b'{"n": [1, "a", null]}'), (7, b"7")],
)
def test_a_value_body_becomes_bytes(body, payload):
    assert foreign(body=body).payload == payload


def test_cloud_events_are_read_in_both_modes():
    attributes = {"specversion": "1.0", "source": "/shop", "id": "42", "type": "placed"}
    envelope = json.dumps({**attributes, "data": {"n": 1}}).encode()

    binary = foreign(properties={f"cloudEvents:{name}": text for name, text in attributes.items()})
    structured = foreign(
        subject="other", content_type="application/cloudevents+json", body=envelope
    )

    assert (binary.id, binary.type) == (structured.id, structured.type) == ("/shop 42", "placed")


def test_a_rejection_keeps_its_error_and_attempts_and_a_foreign_one_its_reason():
    def read(reason, text):
        properties = {"DeadLetterReason": reason, "DeadLetterErrorDescription": text}
        source = Source("orders", "billing", is_queue=False)
        found = rejection.letter_of(raw(properties=properties, delivery_count=10), source, 1)
        return found.reason, found.attempts

    assert read(rejection.REASON, rejection.description("a\n(b)", 3)) == ("a\n(b)", 3)
    assert read("MaxDeliveryCountExceeded", "10 tries") == (
        "MaxDeliveryCountExceeded: 10 tries",
        10,
    )
