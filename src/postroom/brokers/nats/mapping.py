"""Convert between Postroom messages and NATS messages.

An id that needs escaping is also sent in `postroom-id`. So is the id of a replayed message, whose
`Nats-Msg-Id` has a suffix so that JetStream does not drop it as a duplicate. A route with `stream`
never escapes a header, and accepts a `Nats-Msg-Id` header only if it equals the id.
"""

import json
import re
from datetime import datetime
from functools import lru_cache
from hashlib import sha256
from typing import NamedTuple

from postroom._internal.clock import to_micros
from postroom.brokers.mapping import (
    INT64,
    decode_text,
    invalid_unicode,
    parse_int64,
    parse_moment,
    sender_of,
    set_received_fields,
)
from postroom.brokers.nats import headers
from postroom.brokers.nats.headers import (
    Lines,
    block,
    exact_line,
    line,
    quoted,
    unquoted,
    user_line,
)
from postroom.codecs import received
from postroom.codecs.envelope import ENVELOPE
from postroom.codecs.validation import RESERVED
from postroom.errors import RefusedForGood
from postroom.message import FIELDS, NO_HEADERS, REPLAY, Message
from postroom.message.cloudevents import OURS, SPECVERSION

NATIVE_ID = b"Nats-Msg-Id"
"""Holds the message id; the server deduplicates by it within the stream's `duplicate_window`."""
EXPECTED_STREAM = b"Nats-Expected-Stream"
ID = b"postroom-id"
"""Holds the message id when `Nats-Msg-Id` cannot: if it needs escaping, on a copy or a replay."""
TYPE, CONTENT_TYPE = b"postroom-type", b"postroom-content-type"
KEY, VERSION = b"postroom-key", b"postroom-version"
DELIVER_AT, EXPIRES_AT = b"postroom-deliver-at", b"postroom-expires-at"

# Headers that the driver adds to dead letters and replayed messages.
TOPIC = b"postroom-topic"
"""The original topic, because a copy or a lane has a different subject."""
GROUP, SEQUENCE = b"postroom-group", b"postroom-sequence"
REASON, DIED_AT, ATTEMPTS = b"postroom-reason", b"postroom-died-at", b"postroom-attempts"
LEFT_OUT = b"postroom-left-out"
"""The size in bytes of a payload that was too large for its dead letter."""
ADDED = frozenset({TOPIC, GROUP, SEQUENCE, REASON, DIED_AT, ATTEMPTS, LEFT_OUT})

_EVENT_TYPE = "ce-datacontenttype"
_PLAIN_TYPE = b"content-type"
_UNKNOWN = "application/octet-stream"
_DRIVER_HEADERS = frozenset({ID, TYPE, CONTENT_TYPE, KEY, VERSION, DELIVER_AT, EXPIRES_AT}) | ADDED
_RESERVED = frozenset(name.decode() for name in _DRIVER_HEADERS)
_SERVER_PREFIX = b"nats-"
_SUBJECT = re.compile(r"[^\s\x00-\x20\x7f.*>]+(?:\.[^\s\x00-\x20\x7f.*>]+)*")
_LONGEST_SUBJECT = 1024
_SYSTEM_PREFIXES = ("$JS.", "$SYS.", "$KV.", "$O.", "_INBOX.")
_TOKENS, _LONG_TOKENS = 9, 11


class EncodedMessage(NamedTuple):  # built per message, in a third of a dataclass's time
    """An encoded message, split at the point where its reply subject is inserted."""

    before: bytes
    after: bytes
    subject: str

    def sent(self, reply: bytes) -> bytes:
        """Return the complete publish command with this reply subject."""
        return b"%b%b%b" % (self.before, reply, self.after)


def encode(
    message: Message,
    *,
    stream: bytes,
    limit: int,
    subject: str = "",
    scoped: bool = False,
    exact: bool = False,
) -> EncodedMessage:
    """Encode a message for `stream`. Raises RefusedForGood, which names the invalid field.

    `limit` applies to headers and payload together, in bytes. `subject` replaces the topic as the
    subject, and the topic becomes a header. `scoped` adds `id_scope` to `Nats-Msg-Id`. With
    `exact`, a user's header is refused instead of escaped.
    """
    try:
        before = _command_start(message.topic)
        lines = b"".join(_lines(message, stream, scoped=scoped, exact=exact))
    except UnicodeEncodeError as error:
        raise invalid_unicode() from error
    if subject:
        before, lines = to_subject(subject), lines + line(TOPIC, quoted(message.topic))
    return encode_raw(before, subject or message.topic, lines, message.payload, limit=limit)


def encode_raw(
    before: bytes, subject: str, lines: bytes, payload: bytes, *, limit: int
) -> EncodedMessage:
    """Encode a message from header lines and payload. Raises RefusedForGood if it is too large."""
    head = block(lines)
    size = len(head) + len(payload)
    if size > limit:
        raise RefusedForGood(
            f"with its headers it has {size} bytes, but the server allows {limit} (max_payload)"
        )
    return EncodedMessage(before, b" %d %d\r\n%b%b\r\n" % (len(head), size, head, payload), subject)


def to_subject(subject: str) -> bytes:
    """Return the start of an `HPUB` command, without validating the subject."""
    return b"HPUB %b " % subject.encode()


@lru_cache(maxsize=4096)
def _command_start(topic: str) -> bytes:
    if not is_subject(topic):
        raise RefusedForGood(
            f"its topic {topic[:100]!r} is not a valid subject: use dot-separated tokens without "
            f"spaces, * or >, at most {_LONGEST_SUBJECT} bytes, and no system prefix such as $JS."
        )
    return to_subject(topic)


def is_subject(topic: str) -> bool:
    """Whether the topic is a valid subject to publish to."""
    return (
        _SUBJECT.fullmatch(topic) is not None
        and len(topic.encode()) <= _LONGEST_SUBJECT
        and not topic.startswith(_SYSTEM_PREFIXES)
    )


def id_scope(message: Message) -> bytes:
    """Return a hash of the topic and the sender, which tells apart messages with the same id."""
    scope = json.dumps([message.topic, *sender_of(message)])
    return sha256(scope.encode()).hexdigest()[:32].encode()


def _lines(message: Message, stream: bytes, *, scoped: bool, exact: bool) -> list[bytes]:
    # Another team's stream may republish to a second one, which would refuse an expected stream.
    found = [_common_lines(b"" if exact else stream, message.type, message.content_type)]
    if message.id:
        found.append(_id_lines(message, scoped=scoped))
    if message.key is not None:
        found.append(b"postroom-key: %b\r\n" % quoted(message.key))
    if message.version is not None:
        if message.version not in INT64:
            raise RefusedForGood("its version does not fit into 64 bits")
        found.append(b"postroom-version: %d\r\n" % message.version)
    if message.deliver_at is not None:
        found.append(line(DELIVER_AT, b"%d" % to_micros(message.deliver_at)))
    if message.expires_at is not None:
        found.append(line(EXPIRES_AT, b"%d" % to_micros(message.expires_at)))
    if exact or FIELDS in message.headers:
        found += _header_lines(message, exact=exact)
    else:
        for name, value in message.headers.items():
            found.append(user_line(name, value, _RESERVED))
    if (OURS if exact else SPECVERSION) in message.headers:
        found.append(user_line(_EVENT_TYPE, message.content_type, _RESERVED))
    return found


def _header_lines(message: Message, *, exact: bool) -> list[bytes]:
    repeated = repeated_lines(message) if FIELDS in message.headers else {}
    added_prefixes = (RESERVED, "ce-") if OURS in message.headers else RESERVED
    lines = []
    for name, text in message.headers.items():
        if name in repeated:
            lines.append(repeated[name])
        elif exact and not name.startswith(added_prefixes):
            if (name.encode(), text) != (NATIVE_ID, message.id):  # `_id_lines` has sent that
                lines.append(exact_line(name, text))
        elif name != FIELDS:
            lines.append(user_line(name, text, _RESERVED))
    return lines


def repeated_lines(message: Message) -> dict[str, bytes]:
    """Return the lines of each header that is a list. Raises RefusedForGood for other fields."""
    fields = message.broker_fields
    fields.require_only("NATS", header_types=(list,))
    lines = {}
    for name, values in fields.headers.items():
        if not (isinstance(values, list) and values):
            raise RefusedForGood(f"NATS cannot carry the header {name} without a value; omit it")
        lines[name] = b"".join(exact_line(name, value) for value in values)
    return lines


def _id_lines(message: Message, *, scoped: bool) -> bytes:
    name = native = quoted(message.id)
    if (replay := message.headers.get(REPLAY)) is not None:
        native += b"~replay-" + quoted(replay)  # or the server would drop it as a duplicate
    if scoped:
        native += b"~" + id_scope(message)
    header = b"Nats-Msg-Id: %b\r\n" % native
    return header if native == message.id.encode() else header + line(ID, name)


@lru_cache(maxsize=4096)
def _common_lines(stream: bytes, kind: str, content_type: str) -> bytes:
    """Return the header lines that are the same for many messages."""
    expected_stream = line(EXPECTED_STREAM, stream) if stream else b""
    return expected_stream + line(TYPE, quoted(kind)) + line(CONTENT_TYPE, quoted(content_type))


class ParsedMessage:
    """A received message, with its raw headers."""

    __slots__ = ("_bare_envelope", "_found", "lines", "message")

    def __init__(self, subject: bytes, raw: bytes, payload: bytes) -> None:
        """Parse a message from any producer, whatever it contains.

        A missing type defaults to the topic. A missing id becomes the empty string, which consumers
        treat as no id. A CloudEvent is read from its own attributes.
        """
        self.lines = headers.parsed(raw)
        self._found = dict(self.lines)
        # The released CloudEvents binding for NATS has only envelopes, and no headers.
        self._bare_envelope = not self.lines and b'"specversion"' in payload
        topic = self.text(TOPIC)
        if topic is None:
            topic = decode_text(subject)
        kind, others = self.text(TYPE), self._others()
        content_type = self._content_type(others.pop(_EVENT_TYPE, None))
        message = Message(
            id=self._id(),
            type=topic if kind is None else kind,
            content_type=content_type,
            payload=payload,
            topic=topic,
            key=self.text(KEY),
            version=self.number(VERSION),
            headers=others or NO_HEADERS,
            deliver_at=self.moment(DELIVER_AT),
            expires_at=self.moment(EXPIRES_AT),
        )
        self.message = received(message, typed=kind is not None)

    def text(self, name: bytes) -> str | None:
        """Return a Postroom header as text, or None if it is absent."""
        value = self._found.get(name)
        return None if value is None else unquoted(value)

    def number(self, name: bytes) -> int | None:
        """Return a header as a 64-bit integer, or None if it is absent or invalid."""
        return parse_int64(self._found.get(name))

    def moment(self, name: bytes) -> datetime | None:
        """Return a header in microseconds as a datetime, or None if it is absent or invalid."""
        return parse_moment(self._found.get(name))

    def kept(self) -> Lines:
        """Return the headers that a copy keeps: all but the server's and those in `ADDED`.

        The id is always included as `postroom-id`, even if it is empty.
        """
        found = [
            (name, value)
            for name, value in self.lines
            if not name.lower().startswith(_SERVER_PREFIX) and name not in ADDED and name != ID
        ]
        if self._bare_envelope:
            found.append((CONTENT_TYPE, ENVELOPE.encode()))
        return [*found, (ID, quoted(self._id()))]

    def _id(self) -> str:
        own = self.text(ID)
        return own if own is not None else decode_text(self._found.get(NATIVE_ID, b""))

    def _content_type(self, event_type: str | None) -> str:
        """Return the content type from the first header that has one."""
        if self._bare_envelope:
            return ENVELOPE
        plain = (decode_text(value) for name, value in self.lines if name.lower() == _PLAIN_TYPE)
        return self.text(CONTENT_TYPE) or next(plain, None) or event_type or _UNKNOWN

    def _others(self) -> dict[str, str]:
        """Return the headers that belong to neither the driver nor the server."""
        texts: dict[str, str] = {}
        repeated: dict[str, list[str]] = {}
        for wire_name, value in self.lines:
            if wire_name in _DRIVER_HEADERS or wire_name.lower().startswith(_SERVER_PREFIX):
                continue
            name = headers.user_name(wire_name)
            if name is not None:
                text = unquoted(value)
            elif (attribute := headers.event_attribute(wire_name, value)) is not None:
                name, text = attribute
            else:
                name, text = decode_text(wire_name), decode_text(value)
            if name in texts and name != _EVENT_TYPE:
                repeated.setdefault(name, [texts[name]]).append(text)
            texts[name] = text
        if repeated or FIELDS in texts:
            set_received_fields(texts, repeated)
        return texts


class Metadata(NamedTuple):
    """The metadata in a delivery's reply subject."""

    stream: str
    delivered: int
    """The server's delivery count, including this delivery."""
    sequence: int
    """The message's stream sequence number."""
    timestamp: str
    """When it was stored. With `sequence`, it identifies a message even in a recreated stream."""
    consumer_sequence: int
    """Numbers all of the consumer's deliveries, also repeated ones, without gaps."""


def native_id(stream: str, sequence: int, timestamp: str) -> str:
    """Return the broker's id for a message."""
    return f"{stream}/{sequence}@{timestamp}"


def parse_metadata(reply: bytes) -> Metadata | None:
    """Parse a reply subject; return None if it is not a JetStream acknowledgement subject."""
    words = reply.decode("ascii", "replace").split(".")
    # $JS.ACK.<stream>.<consumer>.<delivered>.<sequence>..., or with domain and account before.
    at = 4 if len(words) == _TOKENS else 6 if len(words) >= _LONG_TOKENS else 0
    try:
        if not at or words[:2] != ["$JS", "ACK"]:
            return None
        delivered, sequence, consumer_sequence = map(int, words[at : at + 3])
        return Metadata(words[at - 2], delivered, sequence, words[at + 3], consumer_sequence)
    except ValueError:
        return None
