"""Any NATS header block gives a message that survives a copy, and any text survives a header."""

from postroom.brokers.nats.failures import encode_lines
from postroom.brokers.nats.headers import VERSION_LINE, quoted, unquoted
from postroom.brokers.nats.mapping import TOPIC, ParsedMessage

SEEDS = [
    b"Nats-Msg-Id: a\r\npostroom-type: t\r\npostroom-key: %20k\r\ntenant: 7\r\n\r\n{}",
    b"postroom-version: -1\r\npostroom-expires-at: 9223372036854775807\r\n\r\n",
    b"postroom-header-%FF: %0A\r\nno colon\r\n: \xff\r\npostroom-topic: other\r\n\r\n",
    b'ce-specversion: 1.0\r\nCE-ID: "\\"1"\r\nce-source: /s\r\nce-type: t\r\n\r\n',
    b'\r\n\r\n{"specversion": "1.0", "id": "1", "source": "/s", "type": "t", "data": {}}',
    b"Content-Type: application/cloudevents+json\r\n\r\n[",
    b"postroom-version: " + b"9" * 5000,
    b"Nats-Msg-Id: %" + b" " * 60_000 + b"x",
]


def check(data: bytes) -> None:
    lines, _, payload = data.partition(b"\r\n\r\n")
    first = ParsedMessage(b"subject", VERSION_LINE + lines + b"\r\n\r\n", payload)
    kept = encode_lines([*first.kept(), (TOPIC, quoted(first.message.topic))])
    assert ParsedMessage(b"dead", VERSION_LINE + kept + b"\r\n", payload).message == first.message

    text = data.decode(errors="replace")
    written = quoted(text)
    assert len(written.splitlines()) <= 1
    assert unquoted(written.strip()) == text
