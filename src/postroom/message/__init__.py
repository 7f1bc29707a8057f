"""`Message`, its outbox row `Entry`, and the decorators that declare message types."""

import inspect
import os
import sys
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, fields
from datetime import UTC, datetime, timedelta
from enum import StrEnum
from functools import partial
from types import MappingProxyType
from typing import TYPE_CHECKING, Any, Literal, cast, get_origin
from uuid import UUID
from weakref import WeakKeyDictionary

from postroom._internal.arguments import check_arguments, check_fields, signature_of
from postroom._internal.fast_init import draft_of
from postroom.errors import MessageTooLarge, SettingsError

if TYPE_CHECKING:
    from postroom.broker_fields import BrokerFields, Value

NO_HEADERS: Mapping[str, str] = MappingProxyType({})
REPLAY = "postroom-replay"
"""The header that a relay adds to a replay of a sent message; its value is the row's seq."""
SENSITIVE = "postroom-sensitive"
"""The header of a message whose payload is never displayed or archived, nor kept once done."""
CLAIMS = "unique-claims"
"""The header of a delayed unique put: the digests of the claims that it may have, in hex."""
FIELDS = "postroom-fields"
"""The header that stores `Message.broker_fields`; a driver converts it, and does not send it."""
_VERSION = 7
_RANDOM_BITS = 0x0FFF_3FFF_FFFF_FFFF_FFFF
_VERSION_AND_VARIANT = 0x7000_8000_0000_0000_0000
"""The random bits and the fixed bits among the last 80 bits of a UUIDv7."""


def new_id() -> UUID:
    """Return a UUIDv7 (RFC 9562): 48 bits of milliseconds, then random bits."""
    return UUID(int=_new_id_number())


def made_at(message_id: str) -> datetime | None:
    """Return the creation time in a UUIDv7 id; None for any other id."""
    try:
        number = UUID(message_id)
        # On Windows, `fromtimestamp` fails after the year 3000.
        made = datetime(1970, 1, 1, tzinfo=UTC) + timedelta(milliseconds=number.int >> 80)
    except ValueError, OverflowError:
        return None
    return made if number.version == _VERSION else None


def new_id_text() -> str:
    """Return a new id as text, twice as fast as going through a `UUID` object."""
    digits = _new_id_number().to_bytes(16).hex()
    return f"{digits[:8]}-{digits[8:12]}-{digits[12:16]}-{digits[16:20]}-{digits[20:]}"


def _new_id_number() -> int:
    millis = time.time_ns() // 1_000_000 & 0xFFFF_FFFF_FFFF
    noise = int.from_bytes(os.urandom(10)) & _RANDOM_BITS
    return millis << 80 | noise | _VERSION_AND_VARIANT


class _TimedHeaders(dict[str, str]):
    """The headers that a handler gets for a Kafka record, whose time is not among them."""

    record_time: int | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Message:
    """An encoded message, which is immutable from the producer to the consumers.

    For `put`, the key may also be bytes, the payload None (a tombstone), and a header any value
    that the broker has a type for. `put` moves those into `broker_fields`.
    """

    type: str
    """An explicit, stable name such as `shop.order-placed`; never an import path."""
    payload: bytes
    id: str = field(default_factory=new_id_text)
    """By default a UUIDv7, generated before any publish; the inbox deduplicates on it."""
    content_type: str = "application/json"
    key: str | None = None
    """The ordering key: messages with the same key keep their order. None means no ordering."""
    version: int | None = None
    """The aggregate's version, for consumers that ignore stale messages."""
    headers: Mapping[str, str] = field(default_factory=lambda: NO_HEADERS)
    topic: str = ""
    """The destination; if empty, the route of its type decides."""
    deliver_at: datetime | None = None
    """The earliest publish time; until then the message has no position in its key's order."""
    expires_at: datetime | None = None
    """The message becomes dead if it was not sent by this time."""

    if TYPE_CHECKING:

        def __init__(  # noqa: PLR0913 - the generated one, with the types that `put` accepts
            self,
            *,
            type: str,  # noqa: A002
            payload: bytes | None,
            id: str = ...,  # noqa: A002
            content_type: str = ...,
            key: str | bytes | None = ...,
            version: int | None = ...,
            headers: Mapping[str, Value] = ...,
            topic: str = ...,
            deliver_at: datetime | None = ...,
            expires_at: datetime | None = ...,
        ) -> None: ...

    @property
    def broker_fields(self) -> BrokerFields:
        """Its binary key, typed headers and properties, and whether it is a tombstone."""
        from postroom.broker_fields import BrokerFields  # noqa: PLC0415 - most messages have none

        text = self.headers.get(FIELDS)
        found = BrokerFields() if text is None else BrokerFields.from_header(text)
        if isinstance(self.headers, _TimedHeaders):
            return found._with_record_time(self.headers.record_time)  # noqa: SLF001
        return found

    def __repr__(self) -> str:
        """Show the fields, except for the payload of a sensitive message."""
        shown = {each.name: repr(getattr(self, each.name)) for each in fields(self) if each.repr}
        if isinstance(self.headers, Mapping) and is_sensitive(self):
            shown["payload"] = "<hidden>"
        listed = ", ".join(f"{name}={value}" for name, value in shown.items())
        return f"{type(self).__qualname__}({listed})"

    def with_headers(self, headers: Mapping[str, str]) -> Message:
        """Return the same message with these headers instead of its own."""
        # `dataclasses.replace` takes twenty times as long, and this runs for every message sent.
        message = _draft()
        message.type = self.type
        message.payload = self.payload
        message.id = self.id
        message.content_type = self.content_type
        message.key = self.key
        message.version = self.version
        message.headers = headers
        message.topic = self.topic
        message.deliver_at = self.deliver_at
        message.expires_at = self.expires_at
        message.__class__ = Message
        return cast("Message", message)


_draft = draft_of(Message)


def with_identity(
    original: Message,
    name: str,
    key: str | None,
    version: int | None,
    message_id: str | None = None,
) -> Message:
    """Return the message with this type, key, version and, if given, id; faster than `replace`."""
    message = _draft()
    message.type = name
    message.payload = original.payload
    message.id = original.id if message_id is None else message_id
    message.content_type = original.content_type
    message.key = key
    message.version = version
    message.headers = original.headers
    message.topic = original.topic
    message.deliver_at = original.deliver_at
    message.expires_at = original.expires_at
    message.__class__ = Message
    return cast("Message", message)


def is_sensitive(message: Message) -> bool:
    """Return whether the message has the header `postroom-sensitive`, whatever its value."""
    return SENSITIVE in message.headers


class State(StrEnum):
    """The state of an outbox row; in each state, only one component moves the row on."""

    SCHEDULED = "scheduled"
    """Not due yet; has no position in the order."""
    READY = "ready"
    """Ready to be published, or being published."""
    WAITING = "waiting"
    """Refused temporarily; becomes ready again when its backoff has elapsed."""
    HELD = "held"
    """Behind an earlier message of its key that is not sent yet."""
    SENT = "sent"
    """Confirmed by the broker; kept until pruned."""
    DEAD = "dead"
    """Failed permanently, with a reason; may block its key until an operator acts."""


type WaitReason = Literal[
    "running",  # its handler runs in a worker that has handed the row over
    "peer",  # another worker's attempt has locked its inbox row
    "locked",  # an unknown transaction has
    "key",  # another message of its key is running
    "interrupted",
    "identified_again",
    "lease_lost",
    "version",  # an earlier version of its key is missing
    "no_handler",
    "no_class",  # for its revision
    "expired",
    "cancelled",
    "committed",  # its handler has committed by itself, and then failed
]
"""Why a row waits or is dead; MySQL and SQL Server store at most 16 characters."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Entry:
    """An outbox row: the message and its delivery state."""

    seq: int
    """The position in the order; a scheduled or replayed message gets a new one.

    A lower one does not indicate a duplicate, because a late commit also has one.
    """
    route: str
    lane: int
    state: State
    message: Message
    attempts: int = 0
    """Refusals so far; outages do not count."""
    blocks: bool = False
    """Whether it blocks the later messages of its key (waiting, held or parked)."""
    behind: bool = False
    """Set by `Store.read`: an earlier message of its key blocks it, so it must be held."""
    unreadable: str | None = None
    """Set by `Store.read`: why the row cannot be converted to a message; it must become dead."""
    created_at: datetime | None = None
    due_at: datetime | None = None
    settled_at: datetime | None = None
    error: str | None = None
    """The reason for the last refusal, or why it is dead; only for people."""
    wait_reason: WaitReason | None = None
    """The cause of `error`, unless that is an ordinary failure."""
    wait_detail: str | None = None
    """The worker of a `running` row, the time used by a `version` wait, or a dead call's hook."""
    replayed: bool = False
    """Whether the outbox row was sent, then replayed, and has not been sent again yet."""


# Message types


Upcaster = Callable[[Any], Any]
"""Takes the plain data of one revision and returns that of the next."""

_TYPE_ATTRIBUTE = "__postroom_type__"
_UPCASTERS = "__postroom_upcasters__"


@dataclass(frozen=True, slots=True, kw_only=True)
class Codec:
    """A content type and two functions, for `@message(..., codec=...)`.

    `Codec()` writes JSON as the class's own library does, and does not check the round trip.
    """

    content_type: str = "application/json"
    encode: Callable[[Any, Message], object] | None = None
    """Takes the event and its `Message`, which has no payload yet, and may add to its headers.
    Returns bytes, text, or data that is written as JSON and may contain the event."""
    decode: Callable[[Message], object] | None = None
    """Takes the `Message`. Returns the event, or plain data or JSON that is converted to it."""
    encode_key: Callable[[Any, Message], bytes] | None = None
    """Takes the key and the `Message`, and returns the key of a Kafka record."""
    decode_key: Callable[[bytes, Message], object] | None = None
    """Takes the bytes of a record's key and the `Message`, and returns the key."""
    blocking: bool = False
    """Whether the functions may wait for a server. They then never run on the event loop, and a
    connection error or a timeout raises `CodecUnavailable`."""
    decode_timeout: timedelta = timedelta(seconds=30)
    """How long a consumer waits for a blocking codec before it pauses as in an outage."""
    server_label: str = "its schema registry"
    """What errors call the server of a blocking codec, such as `S3`."""

    def __post_init__(self) -> None:
        """Reject wrong types, and functions that could never be called."""
        check_fields(self, SettingsError)
        if self.decode_timeout <= timedelta(0):
            raise SettingsError("Codec.decode_timeout must be longer than zero")
        for name, parameters in _CODEC_PARAMETERS.items():
            function = getattr(self, name)
            if function is not None and not _is_plain_function(function, len(parameters)):
                raise SettingsError(
                    f"Codec.{name} must be a plain function of ({', '.join(parameters)}); for "
                    "confluent-kafka's serializers, use Codec.from_serializers"
                )

    @property
    def is_json(self) -> bool:
        """Whether its payloads are JSON."""
        return "json" in self.content_type.lower()

    @classmethod
    def from_serializers(
        cls,
        serializer: Any = None,
        deserializer: Any = None,
        *,
        key_serializer: Any = None,
        key_deserializer: Any = None,
        content_type: str = "application/octet-stream",
    ) -> Codec:
        """Use confluent-kafka's serializers, as for Avro or Protobuf with a schema registry."""
        from postroom._internal.kafka_serializers import deserialize, serialize  # noqa: PLC0415

        for given in (serializer, deserializer, key_serializer, key_deserializer):
            is_async = any(base.__name__ == "AsyncBaseSerde" for base in type(given).__mro__)
            if is_async or isinstance(given, type) or inspect.isawaitable(given):
                raise SettingsError(
                    "pass instances of the synchronous serializers; they run in a thread"
                )

        def decode(message: Message) -> object:
            return deserialize(deserializer, "value", message.payload, message)

        return cls(
            content_type=content_type,
            encode=serializer and partial(serialize, serializer, "value"),
            decode=deserializer and decode,
            encode_key=key_serializer and partial(serialize, key_serializer, "key"),
            decode_key=key_deserializer and partial(deserialize, key_deserializer, "key"),
            blocking=True,
        )


_CODEC_PARAMETERS = {
    "encode": ("event", "message"),
    "decode": ("message",),
    "encode_key": ("key", "message"),
    "decode_key": ("data", "message"),
}


def _is_plain_function(function: Callable[..., object], count: int) -> bool:
    try:
        signature_of(function).bind(*range(count))
    except TypeError:
        return False
    except ValueError:  # a built-in function may have no signature
        return True
    return not inspect.iscoroutinefunction(function)


@dataclass(frozen=True, slots=True, kw_only=True)
class MessageType:
    """The metadata that `@message` attaches to a class."""

    name: str
    aliases: tuple[str, ...] = ()
    key: str | None = None
    version: str | None = None
    topic: str = ""
    revision: int = 1
    sensitive: bool = False
    codec: Codec | None = None

    @property
    def names(self) -> tuple[str, ...]:
        """All names under which its messages may arrive."""
        return (self.name, *self.aliases)


_declared_types = WeakKeyDictionary[type, MessageType]()


def message[T](
    name: str,
    /,
    *,
    aliases: tuple[str, ...] = (),
    key: str | None = None,
    version: str | None = None,
    topic: str = "",
    revision: int = 1,
    sensitive: bool = False,
    codec: Codec | None = None,
) -> Callable[[type[T]], type[T]]:
    """Give a class the stable type name under which its messages are sent.

    `aliases` are older names that decode to this class. `key` and `version` name the fields that
    hold the ordering key and the aggregate's version. Increase `revision` by one whenever older
    messages no longer fit the class; see `upcast`. The payload of a `sensitive` message is never
    displayed or archived, and is deleted once the message is sent or handled. A `codec` replaces
    the JSON format.

        @message("shop.order-placed", key="order_id")
        @dataclass
        class OrderPlaced:
            order_id: str
            amount: Decimal

    A received JSON number passes through a `float`, which keeps about 15 digits and no trailing
    zeros, if:

    - an upcaster reads it, or it is in a pydantic model inside a non-pydantic class;
    - pydantic reads it through a union other than `X | None`, an `AliasPath`, a custom `__init__`,
      a `before`, `wrap` or `plain` validator, or a collection other than `list`, `set`,
      `frozenset`, `dict` and `tuple[X, ...]`;
    - a constraint such as `decimal_places` accepts only the rounded number.

    Half a surrogate pair in JSON is decoded as U+FFFD.

    On decoding, pydantic validation and attrs validators run, but attrs converters do not. A
    generic class `Changed` shares its name and upcasters with `Changed[ByCard]`; a subclass needs
    its own name. A value whose class derives from `str`, `int`, `datetime` or a similar type, such
    as Django's `SafeString`, is sent as that type.
    """
    check_arguments(
        message, SettingsError, name=name, aliases=aliases, key=key, version=version, topic=topic
    )
    check_arguments(message, SettingsError, sensitive=sensitive, codec=codec)
    if type(revision) is not int or revision < 1:
        raise SettingsError(f"revision of {name} is {revision!r}; revisions are 1, 2, 3 and so on")
    declared = MessageType(
        name=name,
        aliases=aliases,
        key=key,
        version=version,
        topic=topic,
        revision=revision,
        sensitive=sensitive,
        codec=codec,
    )

    def mark(cls: type[T]) -> type[T]:
        setattr(cls, _TYPE_ATTRIBUTE, declared)
        _declared_types[cls] = declared
        return cls

    return mark


def message_type(cls: type) -> MessageType | None:
    """Return the `@message` metadata of a class; `Changed[T]` shares it, but no subclass does."""
    declared = _declaring(cls).__dict__.get(_TYPE_ATTRIBUTE)
    if isinstance(declared, MessageType):
        return declared
    generated: Any = cls
    return MessageType(name=generated.DESCRIPTOR.full_name) if is_protobuf(cls) else None


def declared_types() -> dict[type, MessageType]:
    """Return the `@message` classes that this process has loaded, for operators' commands."""
    return dict(_declared_types)


def is_protobuf(cls: object) -> bool:
    """Return whether it is a generated Protobuf class, without importing the library."""
    base = getattr(sys.modules.get("google.protobuf.message"), "Message", None)
    return base in getattr(cls, "__mro__", ())[1:]


def _declaring(cls: type) -> type:
    """Return the generic class of a parameterized one, unless that has its own `@message`."""
    if _TYPE_ATTRIBUTE in cls.__dict__:
        return cls
    # pydantic creates a subclass for each parameterization.
    generic = cls.__dict__.get("__pydantic_generic_metadata__", {})
    return generic.get("origin") or get_origin(cls) or cls


def upcast[U: Upcaster](cls: type, /, *, from_revision: int) -> Callable[[U], U]:
    """Register a function that converts a received payload from one revision to the next.

    The function takes the payload as plain data (dicts, lists, strings, numbers) and returns it in
    the form of the next revision.

        @upcast(OrderPlaced, from_revision=1)
        def add_currency(order: dict[str, Any]) -> dict[str, Any]:
            return {**order, "currency": "EUR"}
    """
    declared = message_type(cls)
    if declared is None:
        raise SettingsError(f"{cls.__qualname__} has no stable name; put @message above it first")
    if from_revision not in range(1, declared.revision):
        raise SettingsError(
            f"{cls.__qualname__} has revision {declared.revision}, so it cannot upcast from "
            f"revision {from_revision}; declare @message(..., revision={from_revision + 1}) or "
            "higher"
        )
    if from_revision in upcasters(cls):
        raise SettingsError(
            f"{cls.__qualname__} already has an upcaster from revision {from_revision}"
        )

    def register(function: U) -> U:
        setattr(_declaring(cls), _UPCASTERS, {**upcasters(cls), from_revision: function})
        return function

    return register


def upcasters(cls: type) -> dict[int, Upcaster]:
    """Return the upcasters of this class, by the revision that they convert from."""
    found: dict[int, Upcaster] = _declaring(cls).__dict__.get(_UPCASTERS, {})
    return found


@dataclass(frozen=True, slots=True, kw_only=True)
class Limits:
    """The limits of one `put` call; set them no higher than what the broker accepts."""

    max_payload_bytes: int = 1_048_576
    """The size of one message's payload."""
    max_headers_bytes: int = 32_768
    """The total size of one message's header names and values, in UTF-8."""
    max_batch_bytes: int = 16_777_216
    """The total size of the payloads in one call."""
    max_batch: int = 10_000
    """The number of messages in one call."""

    def __post_init__(self) -> None:
        """Reject limits below 1."""
        check_fields(self)
        smallest = min(
            self.max_payload_bytes, self.max_headers_bytes, self.max_batch_bytes, self.max_batch
        )
        if smallest < 1:
            raise ValueError("every limit must be at least 1")

    def check(self, messages: Sequence[Message]) -> None:
        """Raise `MessageTooLarge` for the first message, or for the call, that is over a limit."""
        if len(messages) > self.max_batch:
            raise MessageTooLarge(
                f"{len(messages)} messages in one call, {self.max_batch} allowed; put them in "
                "several calls of the same transaction, or raise Limits.max_batch"
            )
        total = 0
        for message in messages:
            total += len(message.payload)
            self._check_one(message)
        if total > self.max_batch_bytes:
            raise MessageTooLarge(
                f"the payloads of one call have {total} bytes, {self.max_batch_bytes} allowed; put "
                "them in several calls of the same transaction, or raise Limits.max_batch_bytes"
            )

    def _check_one(self, message: Message) -> None:
        if len(message.payload) > self.max_payload_bytes:
            raise MessageTooLarge(
                f"the payload of {message.type} has {len(message.payload)} bytes, "
                f"{self.max_payload_bytes} allowed; store large data elsewhere and send a "
                "reference, or raise Limits.max_payload_bytes if the broker accepts more"
            )
        headers = message.headers
        if (
            headers
            and sum(len(name) + len(value.encode()) for name, value in headers.items())
            > self.max_headers_bytes
        ):
            raise MessageTooLarge(
                f"the headers of {message.type} have more than {self.max_headers_bytes} bytes; "
                "move data into the payload, or raise Limits.max_headers_bytes"
            )
