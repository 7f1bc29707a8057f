"""Convert between Postroom messages and AMQP messages.

If a put sets the property `message_id`, `type` or `content_type`, Postroom's value moves to the
header `postroom-message-id`, `postroom-message-type` or `postroom-message-content-type`, which
Postroom's consumers prefer. `postroom-version` is a 64-bit integer. On a route that names a
destination, the added headers are all text, and a user's headers keep their names except for death
records, delivery counts, and `CC` or `BCC` as text.

`postroom-digest` is a hash of the body, `message_id` and `type`. If it does not match, the message
is read as a foreign one: Postroom's id, type, topic, key, version and times in the headers are
ignored, but `postroom-sensitive` is honoured. If the sender has also copied the `type` and
`message_id` that Postroom added, the type is ignored, and the id becomes `ID~HASH`, which differs
for each body.

A foreign message's `broker_fields` has all properties, and the headers that are not text, except
for `CC` and those that RabbitMQ reserves. In its `headers`, timestamps become ISO 8601, and nesting
beyond 64 levels becomes "...". A message from the sender's own delay queue has the topic that it
arrived with. On Postroom's own queues, a message with malformed properties is dead-lettered
unchanged.

Retries, dead letters and replays are persistent copies. So that RabbitMQ does not act on them
again, `expiration`, `user_id` and `CC` become the headers `postroom-expiration`, `postroom-user-id`
and `postroom-header-CC`, and death records and delivery counts are removed. `broker_fields` still
shows the original `exchange` and `routing_key` (from `postroom-exchange` and
`postroom-routing-key`), `expiration` and `user_id`. It also shows the original `delivery_mode`,
unless RabbitMQ itself dead-lettered the message. If a message's headers leave no room for
Postroom's, its first failure dead-letters it unchanged, the reason is only logged, and the message
can lose its `exchange` property.
"""

from collections.abc import Collection, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass
from datetime import datetime
from functools import lru_cache, partial
from hashlib import sha256
from zlib import crc32

from postroom._internal.clock import nearest_moment, to_micros
from postroom.broker_fields import BrokerFields, Value
from postroom.brokers.mapping import decode_text, invalid_unicode, parse_int64
from postroom.brokers.rabbitmq import frames
from postroom.brokers.rabbitmq.channel import RawMessage
from postroom.brokers.rabbitmq.fields import (
    EXCHANGE,
    ROUTING_KEY,
    decode_properties,
    encode_properties,
    encode_value,
)
from postroom.brokers.rabbitmq.frames import Properties, Table, number_value, text_value
from postroom.codecs import received
from postroom.errors import RefusedForGood
from postroom.message import FIELDS, NO_HEADERS, SENSITIVE, Message
from postroom.message.cloudevents import OURS, Binding
from postroom.store.lane import LANES, lane_of

PREFIX = "postroom-"
KEY, VERSION = b"postroom-key", b"postroom-version"
DELIVER_AT, EXPIRES_AT = b"postroom-deliver-at", b"postroom-expires-at"
LANE = b"postroom-lane"
"""The lane as text, by which a partitioned group's exchange selects the queue."""
_SEQ = b"postroom-seq"
_DIGEST = b"postroom-digest"
"""Identifies the message that our headers belong to, if it has broker fields or a destination."""
_DISPLACED = {
    frames.MESSAGE_ID: b"postroom-message-id",
    frames.TYPE: b"postroom-message-type",
    frames.CONTENT_TYPE: b"postroom-message-content-type",
}
"""The headers for Postroom's values, if the sender has replaced or removed their properties.

They differ from the other drivers' names, which a bridged message has as ordinary headers.
"""

# Headers of the copies that the driver publishes for retries and dead letters.
TOPIC = b"postroom-topic"
"""The original topic, if the routing key differs, as that of a copy does."""
ATTEMPTS = b"postroom-attempts"
"""Failed attempts so far."""
DUE_AT = b"postroom-due-at"
REASON, DIED_AT, POSITION = b"postroom-reason", b"postroom-died-at", b"postroom-position"
_AS_HEADERS = {frames.EXPIRATION: b"postroom-expiration", frames.USER_ID: b"postroom-user-id"}
"""Properties that a copy keeps as headers: it would expire, or fail the check of the user id."""
_DELIVERY_MODE = b"postroom-delivery-mode"
"""That of an original that was not persistent, or 0 if it had none."""
_EXCHANGE, _ROUTING_KEY = b"postroom-exchange", b"postroom-routing-key"
"""How the original reached its queue. An ordinary message has neither."""

RESERVED = frozenset(
    {KEY, VERSION, DELIVER_AT, EXPIRES_AT, TOPIC, ATTEMPTS, DUE_AT, REASON, DIED_AT, POSITION}
    | {LANE, _DIGEST, _DELIVERY_MODE, _EXCHANGE, _ROUTING_KEY}
    | {*_AS_HEADERS.values(), *_DISPLACED.values()}
)
_ESCAPE = b"postroom-header-"
"""Prefix for header names that the driver or RabbitMQ reserves."""
_IDENTIFYING = {"message_id": frames.MESSAGE_ID, "type": frames.TYPE}
_KEPT_IF_COPIED = (_ESCAPE, SENSITIVE.encode(), OURS.encode())
"""Without the last, copied CloudEvents attributes would replace a new message's id and type."""
_SPECIAL = (
    b"postroom-header-",
    *(b"x-death", b"x-first-death-", b"x-last-death-", b"x-delivery-count", b"x-acquired-count"),
    *(b"x-delay", b"x-opt-", b"x-stream-"),
)
DELIVERY_COUNTS = frozenset({b"x-delivery-count", b"x-acquired-count"})
"""Headers that a quorum queue adds to a delivery."""
_EVENTS = Binding("cloudEvents:", "cloudEvents_", "ce-")
_ROUTING = frozenset({b"CC", b"BCC"})
_USUAL = frozenset(
    {frames.CONTENT_TYPE, frames.DELIVERY_MODE, frames.MESSAGE_ID, frames.TIMESTAMP, frames.TYPE}
)
_FLAGS = sum(_USUAL)
_PERSISTENT = b"\x02"
_MAX_NAME_BYTES = 255
_INT64_LIMIT = 2**63


def properties_of(message: Message, stamp: bytes) -> tuple[int, tuple[bytes, ...]]:
    """Return the property flags and the encoded properties, in pieces.

    `stamp` is the encoded publish time. Raises RefusedForGood,
    which names the invalid field.
    """
    try:
        table = _table(message)
        # Always, because a group can get partitions at any time.
        table += _LANE_ENTRIES[lane_of(message.key, message.id)]
        kind, name = _short(message.content_type), _short(message.type)
        message_id = frames.short(message.id)
    except UnicodeEncodeError as error:
        raise invalid_unicode() from error
    except ValueError as error:
        raise RefusedForGood(f"its type, id or content type {error}") from error
    size = frames.LONG.pack(len(table))
    return _FLAGS | frames.HEADERS, (kind, size, table, _PERSISTENT, message_id, stamp, name)


def custom_properties(
    message: Message, fields: BrokerFields, stamp: bytes, *, is_foreign: bool
) -> Properties:
    """Like `properties_of`, for a message with broker fields or a foreign destination."""
    _, pieces = properties_of(message.with_headers(NO_HEADERS), stamp)
    content_type, _, table, _, message_id, _, message_type = pieces
    encoded = {
        frames.CONTENT_TYPE: content_type,
        frames.DELIVERY_MODE: _PERSISTENT,
        frames.MESSAGE_ID: message_id,
        frames.TIMESTAMP: stamp,
        frames.TYPE: message_type,
    }
    headers = _custom_headers(message, fields, is_foreign=is_foreign)
    for name, value in frames.read_table(table).items():
        # Some consumers fail on any header that is not text.
        needs_text = is_foreign and not value.startswith(b"S")
        headers[name] = text_value(frames.as_text(value)) if needs_text else value
    if fields:
        for flag, given in encode_properties(fields).items():
            own = encoded.pop(flag, b"")
            if flag in _DISPLACED and given != own:
                headers[_DISPLACED[flag]] = text_value(own[1:].decode())
            if given is not None:
                encoded[flag] = given
    added = [flag for name, flag in _IDENTIFYING.items() if name not in fields.properties]
    digests = [_digest(encoded, message.payload), *(_checksum(encoded, flag) for flag in added)]
    headers[_DIGEST] = text_value(" ".join(digests))
    return Properties(fields=encoded, headers=headers)


def _digest(encoded: Mapping[int, bytes], body: bytes) -> str:
    """Hash only what stays the same through retries, dead-lettering and shovels."""
    digest = sha256(encoded.get(frames.MESSAGE_ID, b"\0") + encoded.get(frames.TYPE, b"\0"))
    digest.update(body)
    return digest.hexdigest()[:16]


def _checksum(encoded: Mapping[int, bytes], flag: int) -> str:
    return f"{crc32(encoded.get(flag, b''), flag):08x}"


def _without_copied_identity(properties: Properties, body: bytes) -> Properties:
    """Undo what another service has copied from a message of ours to a new one."""
    sent_digest, *checksums = (properties.header(_DIGEST) or "").split(" ")
    encoded = dict(properties.fields)
    digest = _digest(encoded, body)
    if digest == sent_digest:
        return properties
    for name in list(properties.headers):
        if name.startswith(PREFIX.encode()) and not name.startswith(_KEPT_IF_COPIED):
            del properties.headers[name]
    if _checksum(encoded, frames.TYPE) in checksums:
        encoded.pop(frames.TYPE, None)
    if _checksum(encoded, frames.MESSAGE_ID) in checksums:
        copied_id = encoded.get(frames.MESSAGE_ID, b"")[1:200]
        encoded[frames.MESSAGE_ID] = frames.short_bytes(b"%b~%b" % (copied_id, digest.encode()))
    return Properties(fields=encoded, headers=properties.headers)


def _custom_headers(message: Message, fields: BrokerFields, *, is_foreign: bool) -> Table:
    headers = Table()
    for name, value in {**message.headers, **fields.headers}.items():
        if name == FIELDS:
            continue
        try:
            wire_name = _name(name)[1:-1]
            if _keeps_name(name, value, message, is_foreign=is_foreign):
                wire_name = name.encode()
            headers[wire_name] = encode_value(value)
        except ValueError as error:
            raise RefusedForGood(f"RabbitMQ cannot carry the header {name!r}: {error}") from None
    return headers


def _keeps_name(name: str, value: Value, message: Message, *, is_foreign: bool) -> bool:
    """Return whether a header is exempt from escaping, so that it has its effect."""
    data = name.encode()
    if name.startswith(PREFIX):
        return False
    if _EVENTS.received(name):
        return is_foreign and OURS not in message.headers
    if isinstance(value, str):
        return is_foreign and data not in _ROUTING and not _is_history(data)
    if _is_history(data):
        raise ValueError("the server writes it")
    is_text_list = isinstance(value, list) and all(isinstance(key, str) for key in value)
    if data in _ROUTING and not is_text_list:
        raise ValueError("use a list of routing keys")
    return True


def _table(message: Message) -> bytes:
    """Encode the header table, without its length prefix."""
    pack = frames.LONG.pack
    entries: list[bytes] = []
    for name, text in message.headers.items():
        data = text.encode()
        entries += (_name(name), pack(len(data)), data)
    if message.key is not None:
        data = message.key.encode()
        entries += (_KEY_ENTRY, pack(len(data)), data)
    if message.version is not None:
        if not -_INT64_LIMIT <= message.version < _INT64_LIMIT:
            raise RefusedForGood("its version does not fit into 64 bits")
        entries += (_VERSION_NAME, number_value(message.version))
    if message.deliver_at is not None:
        entries += (_DELIVER_AT_NAME, number_value(to_micros(message.deliver_at)))
    if message.expires_at is not None:
        entries += (_EXPIRES_AT_NAME, number_value(to_micros(message.expires_at)))
    return b"".join(entries)


_short = lru_cache(maxsize=4096)(frames.short)


@lru_cache(maxsize=4096)
def _name(name: str) -> bytes:
    """Encode a header name, escaped if reserved, followed by the type tag of a string."""
    event = _EVENTS.sent(name)
    data = (event or name).encode()
    special = data in RESERVED or data in _ROUTING or data.lower().startswith(_SPECIAL)
    if event is None and (special or _EVENTS.received(name)):
        data = _ESCAPE + data
    if len(data) > _MAX_NAME_BYTES:
        raise RefusedForGood(
            f"a header name has {len(data)} bytes, but the limit is {_MAX_NAME_BYTES}"
        )
    return bytes((len(data),)) + data + b"S"


_KEY_ENTRY = frames.short(KEY.decode()) + b"S"
_LANE_ENTRIES = [frames.short(LANE.decode()) + text_value(str(lane)) for lane in range(LANES)]
_VERSION_NAME = frames.short(VERSION.decode())
_DELIVER_AT_NAME = frames.short(DELIVER_AT.decode())
_EXPIRES_AT_NAME = frames.short(EXPIRES_AT.decode())


def read_properties(content: RawMessage, queues: Collection[str]) -> Properties:
    """Return a delivery's properties, for `message_of` and for copies. Raises Malformed.

    Our headers are removed if they were copied from another message. The exchange and the routing
    key are added as headers, so that every copy keeps them.
    """
    _, properties = frames.read_header(content.header)
    if _is_ordinary(properties):
        return properties
    if _DIGEST in properties.headers:
        properties = _without_copied_identity(properties, content.body)
    if _ROUTING_KEY not in properties.headers:
        properties.headers.update(_origin(content, properties, queues))
    return properties


def _origin(content: RawMessage, properties: Properties, queues: Collection[str]) -> Table:
    """Return the headers for the exchange and the routing key by which it reached its group."""
    topic = properties.header(TOPIC)
    if topic is not None and _DIGEST not in properties.headers:
        return {_ROUTING_KEY: text_value(topic)}  # a copy that has not kept its exchange
    routing_key = decode_text(content.routing_key)
    if routing_key in queues:
        with suppress(frames.Malformed):
            for death in deaths(properties):
                match death:
                    case {
                        "queue": str(queue),
                        "exchange": str(exchange),
                        "routing-keys": [str(key), *_],
                    } if queue in queues:
                        return {_EXCHANGE: text_value(exchange), _ROUTING_KEY: text_value(key)}
    exchange = decode_text(content.exchange)
    return {_EXCHANGE: text_value(exchange), _ROUTING_KEY: text_value(routing_key)}


def message_of(
    properties: Properties, routing_key: bytes, payload: bytes, queues: Collection[str] = ()
) -> Message:
    """Convert an AMQP message from any producer to a `Message`. Raises Malformed.

    A missing `type` defaults to the topic. A missing id becomes the empty string, which consumers
    treat as no id. A CloudEvent is read from its own attributes. `queues` are the names of the
    receiving group's queues.
    """
    topic = _topic_of(properties, decode_text(routing_key), queues)
    text = partial(own_value, properties) if _DIGEST in properties.headers else properties.text
    kind = text(frames.TYPE)
    message = Message(
        id=text(frames.MESSAGE_ID) or "",
        type=topic if kind is None else kind,
        content_type=text(frames.CONTENT_TYPE) or "application/octet-stream",
        payload=payload,
        topic=topic,
        key=properties.header(KEY),
        version=_integer(properties, VERSION),
        headers=_user_headers(properties),
        deliver_at=moment_of(properties, DELIVER_AT),
        expires_at=moment_of(properties, EXPIRES_AT),
    )
    return received(message, typed=kind is not None)


def own_value(properties: Properties, flag: int) -> str | None:
    """Return the id, type or content type of the `Message`."""
    name = _DISPLACED[flag]
    return properties.header(name) if name in properties.headers else properties.text(flag)


def _integer(properties: Properties, name: bytes) -> int | None:
    value = properties.headers.get(name)
    if value is None:
        return None
    return parse_int64(value[5:]) if value.startswith(b"S") else properties.number(name)


def _topic_of(properties: Properties, routing_key: str, queues: Collection[str]) -> str:
    """Return the routing key by which the message reached its group.

    Dead-lettering replaces that key with a queue name, and only then is `x-death` consulted. Its
    older entries describe the sender's own queues.
    """
    if (header := properties.header(TOPIC)) is not None:
        return header
    if routing_key in queues:
        for death in deaths(properties):
            match death.get("routing-keys"):
                case [str(key), *_] if key not in queues:
                    return key
    return routing_key


def deaths(properties: Properties) -> list[dict[str, object]]:
    """Return the entries of `x-death`, newest first. Raises Malformed."""
    found = frames.decoded(properties.headers.get(b"x-death", frames.VOID))
    return [one for one in found if isinstance(one, dict)] if isinstance(found, list) else []


def delivery_count(properties: Properties, version: tuple[int, int]) -> int:
    """Return how often a quorum queue on this server version has requeued a redelivery."""
    acquired = properties.number(b"x-acquired-count") if version >= (4, 3) else None
    return acquired or properties.number(b"x-delivery-count") or 0


def moment_of(properties: Properties, name: bytes) -> datetime | None:
    """Return a header in microseconds as a datetime, or None if it is absent or not an integer."""
    if name not in properties.headers:
        return None
    micros = _integer(properties, name)
    return None if micros is None else nearest_moment(micros)


def _user_headers(properties: Properties) -> Mapping[str, str]:
    found = {
        header: frames.as_text(value)
        for name, value in properties.headers.items()
        if (header := _header_of(name)) is not None and value != frames.VOID
    }
    # Other producers set these as AMQP properties; Postroom uses headers.
    if correlation := properties.text(frames.CORRELATION_ID):
        found.setdefault("correlation-id", correlation)
    if encoding := properties.text(frames.CONTENT_ENCODING):
        found["content-encoding"] = encoding
    if _ROUTING_KEY in properties.headers:
        found[FIELDS] = _received_fields(properties).to_header()
    return found or NO_HEADERS


def _is_ordinary(properties: Properties) -> bool:
    """Whether Postroom sent it without broker fields or a destination."""
    headers = properties.headers
    is_ours = LANE in headers or _SEQ in headers  # a queued message may lack the lane
    return is_ours and _DIGEST not in headers and properties.fields.keys() == _USUAL


def _received_fields(properties: Properties) -> BrokerFields:
    """Return the typed headers and the properties; of a copy, those of its original."""
    headers = {}
    for name, data in sorted(properties.headers.items()):  # RabbitMQ may reorder them
        header = _header_of(name)
        # With its type, a forwarded `CC` would route the message again.
        if header is None or header.encode() in _ROUTING:
            continue
        value = frames.decoded(data, exact=True)
        if not isinstance(value, str):
            headers[header] = value
    encoded = dict(properties.fields)
    for flag, name in _AS_HEADERS.items():
        if (text := properties.header(name)) is not None:
            encoded.setdefault(flag, frames.short_bytes(text.encode()[:_MAX_NAME_BYTES]))
    values = decode_properties(encoded)
    if mode := _integer(properties, _DELIVERY_MODE):
        values["delivery_mode"] = mode
    elif mode is not None:
        values.pop("delivery_mode", None)
    for field, name in ((EXCHANGE, _EXCHANGE), (ROUTING_KEY, _ROUTING_KEY)):
        if (text := properties.header(name)) is not None:
            values[field] = text
    return BrokerFields(headers=headers, properties=values, is_received=True)


@lru_cache(maxsize=4096)
def _header_of(name: bytes) -> str | None:
    """Return the `Message.headers` name of an AMQP header, or None if it is left out."""
    if name in RESERVED or _is_broker_header(name) or name.removeprefix(_ESCAPE) == FIELDS.encode():
        return None
    if name.startswith(_ESCAPE):
        return decode_text(name.removeprefix(_ESCAPE))
    text = decode_text(name)
    return _EVENTS.received(text) or text


def _is_broker_header(name: bytes) -> bool:
    """Whether RabbitMQ writes or interprets the header. Postroom escapes such names on publish."""
    return name.startswith(b"x-") and (
        _is_history(name) or name == b"x-delay" or name.startswith((b"x-opt-", b"x-stream-"))
    )


def _is_history(name: bytes) -> bool:
    """Whether RabbitMQ wrote the header to record deliveries or dead-lettering."""
    return (
        name == b"x-death"
        or name in DELIVERY_COUNTS
        or name.startswith((b"x-first-death-", b"x-last-death-"))
    )


@dataclass(frozen=True, slots=True)
class Copy:
    """A message that the driver itself publishes, in its original form."""

    id: str
    flags: int
    properties: bytes
    body: bytes


def copy_of(properties: Properties, body: bytes, extra: Table) -> Copy:
    """Return a copy of the original with the `extra` headers added.

    RabbitMQ's delivery and dead-letter history is omitted, or RabbitMQ would detect a dead-letter
    cycle. So are the driver's headers from earlier attempts.
    """
    kept = {
        name: value
        for name, value in properties.headers.items()
        if not _is_history(name) and name not in {DUE_AT, REASON, DIED_AT, POSITION, ATTEMPTS}
    }
    return republished(Properties(fields=properties.fields, headers=kept | extra), body)


def copies_of(properties: Properties, body: bytes, extra: Table) -> Iterator[Copy]:
    """Yield `copy_of`, and then a smaller copy without the exchange and the routing key."""
    yield copy_of(properties, body, extra)
    headers = dict(properties.headers)
    if headers.pop(_ROUTING_KEY, None) is not None:
        headers.pop(_EXCHANGE, None)
        yield copy_of(Properties(fields=properties.fields, headers=headers), body, extra)


def republished(properties: Properties, body: bytes) -> Copy:
    """Return a persistent copy, with whatever RabbitMQ would act on again moved to safe headers."""
    headers = {
        (_ESCAPE + name if name in _ROUTING else name): value
        for name, value in properties.headers.items()
        if name not in DELIVERY_COUNTS
    }
    for flag, name in _AS_HEADERS.items():
        if (text := properties.text(flag)) is not None:
            headers[name] = text_value(text)
    fields = {**properties.fields, frames.DELIVERY_MODE: _PERSISTENT}
    flags, packed = Properties(fields=fields, headers=headers).packed(without=sum(_AS_HEADERS))
    return Copy(own_value(properties, frames.MESSAGE_ID) or "", flags, packed, body)


def original_delivery_mode(properties: Properties) -> Table:
    """Return the header by which a persistent copy records another delivery mode."""
    mode = properties.fields.get(frames.DELIVERY_MODE, b"\0")
    return {} if mode == _PERSISTENT else {_DELIVERY_MODE: text_value(str(mode[0]))}


def extras(**values: str | int | None) -> Table:
    """Return a `postroom-NAME` header for each keyword argument that is not None."""
    return {
        f"{PREFIX}{name.replace('_', '-')}".encode(): (
            text_value(value) if isinstance(value, str) else number_value(value)
        )
        for name, value in values.items()
        if value is not None
    }
