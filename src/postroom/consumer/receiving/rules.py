"""Find a message's id, type, key and version; only a codec does I/O.

The consumer's rule comes first, then the message's own field, then what the handler's class
declares. Only another producer's key gives way to the one that the class declares.
"""

from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from typing import Any
from uuid import UUID

from postroom._internal.cache import BoundedCache
from postroom._internal.printable import printable
from postroom.broker import Delivery, Source
from postroom.codecs.custom import decode_key
from postroom.codecs.decoding import TEXT_FIELDS, Body
from postroom.codecs.envelope import flaw
from postroom.codecs.foreign import envelope_types
from postroom.codecs.keys import is_spelling_of, key_text
from postroom.codecs.serializers import codec_of, has_default_value, wire_name
from postroom.consumer.attempts.rule_counts import RuleCounts, rule_title
from postroom.consumer.derived import payload_limit
from postroom.consumer.options import ConsumerOptions
from postroom.consumer.receiving.codec_choice import body_codec, key_codecs
from postroom.consumer.receiving.identity import (
    INT64_LIMIT,
    IdentifiedDelivery,
    UnidentifiedError,
    facts_of,
)
from postroom.consumer.registration import (
    DEFAULT_VERSION,
    Registration,
    declared_value,
    without_internal_headers,
)
from postroom.errors import CodecUnavailable, UnknownType
from postroom.ids import FieldRule, Rule, every_delivery, native, own, position
from postroom.message import (
    FIELDS,
    SENSITIVE,
    Message,
    MessageType,
    is_sensitive,
    made_at,
    with_identity,
)

Warn = Callable[[str, str], None]
"""Takes a problem and its fix."""
_KEY_SAMPLE = 20
"""How many messages of a type have their key compared with that of their class."""
_COPIED_ID = "postroom-id"
_FIELDS = {"ids": "id", "type_from": "type", "key_from": "key", "version_from": "version"}


def has_name_of_source(source: Source, message: Message) -> bool:
    """Return whether the message's type is only the name of its queue, stream or topic."""
    names = "", source.queue, source.stream, *source.topics
    is_untyped = message.type == message.topic
    return is_untyped and message.topic in names and not envelope_types(message)


class Rules:
    """Applies one consumer's rules, and warns once of each reason why a key may lose its order."""

    def __init__(self, options: ConsumerOptions, warn: Warn, counts: RuleCounts) -> None:
        self._counts = counts
        self._options = options
        self._handlers = options.handlers
        self._max_bytes = payload_limit(options)
        self._matcher = self._handlers.matcher
        self._has_source = options.source != Source()
        self._warn = warn
        self._warnings = BoundedCache[str, None]()
        """The reported problems; an evicted one is reported again."""
        self._keeps_put_ids = options.ids in (own, native)
        is_foreign = self._has_source or options.type_from or options.ids is not own
        # A handler without a declared key shares only the producer's key with the others.
        self._prefers_declared_keys = (
            bool(is_foreign)
            and options.key_from is None
            and all(entry.declared and entry.declared.key for entry in self._handlers.registrations)
        )
        self._compared: dict[str, int] = {}
        self._broker_keys = BoundedCache[str, str]()
        """By the consumer's key: its last key in the broker. An eviction can miss a warning."""

    def id_of(self, delivery: Delivery, body: Body) -> str:
        """Return the id. Raises UnidentifiedError."""
        rule = self._options.ids
        message = delivery.message
        # A wrong id would drop other messages. A wrong key is corrected with the handler.
        certain_body = Body(message, self._max_bytes) if body.is_guess else body
        if rule is position and message.id and made_at(message.id) is not None:
            self.warn(
                "`ids.position` ignores the ids that the messages have, so one that a relay "
                "sends again takes effect twice",
                "unless different messages share an id, use `ids.native`",
            )
        message_id = _read("ids", rule, delivery, certain_body)
        if not message_id and message.id and isinstance(rule, FieldRule):
            return message.id
        if isinstance(message_id, str) and message_id:
            self._note_found("ids", body)
            return message_id
        if message_id:
            raise _error(f"its id is a {type(message_id).__name__}, which is not a string")
        if (why := flaw(message)) is not None:
            raise _error(f"it has no id that could be read: {why}")
        if rule is own and _COPIED_ID in message.headers:
            options = "`ids`" if self._has_source else "`source` and `ids`"
            raise _no_id(
                "it has no id of its own: another program has copied Postroom's headers to this "
                f"body; set {options} on the consumer to take the id from elsewhere"
            )
        tried = "" if rule in (own, native, every_delivery) else f" by {rule_title(rule)}"
        fallback = "`ids.optional` to handle it at least once"
        if delivery.native_id:
            name = "ids.native" if rule is own else f"ids.optional({rule_title(rule)})"
            fallback = f"`{name}`, which detects a redelivery by its position in the broker"
        raise _no_id(
            f"it has no id{tried}, so duplicates cannot be detected; unless the message is "
            f"malformed, set `ids` on the consumer to take the id from elsewhere, or use {fallback}"
        )

    def type_of(self, delivery: Delivery, body: Body) -> str:
        """Return the type. Raises UnidentifiedError."""
        rule = self._options.type_from
        message = delivery.message
        if rule is None:
            if has_name_of_source(self._options.source, message) and self.is_ignored(message):
                raise _error(
                    "it has no type, so `errors` would ignore all messages of its source; set "
                    "`type_from` on the consumer"
                )
            return self._type_or_origin(message)
        name = self._read_text("type_from", rule, delivery, body)
        is_untyped = message.type in {"", message.topic}
        if name is None and is_untyped and not self._matcher.has_type(message.type):
            # Otherwise a misspelled rule would give every type to the topic's only handler.
            raise _error(
                f"it has no type by {rule_title(rule)}; correct `type_from` on the consumer"
            )
        return name or message.type

    def _type_or_origin(self, message: Message) -> str:
        match = self._matcher.match(message, by_origin=True) if self._has_source else None
        if match is None:
            return message.type
        if match.type is not None:
            return match.type
        if message.type != message.topic and self._matcher.has_type(message.topic):
            self.warn(
                f"a message on the topic {message.topic} has the type {message.type}, so the "
                "handler of that type gets it, and not the topic's",
                "for the topic's handler, set `type_from=ids.topic()`; if another service "
                "forwards it with its headers, also add the topic to `ids` with `ids.joined`",
            )
        return message.type

    def check_topic(self, message: Message) -> None:
        """Warn if a handler for one topic gets its type from another."""
        expected = self._matcher.unexpected_topic(message)
        if expected is not None:
            self.warn(
                f"the handler of {message.type} is for the topic {expected}, and also gets that "
                f"type from {message.topic}",
                f'if that is another event, add a handler with topic="{message.topic}"',
            )

    def is_ignored(self, message: Message) -> bool:
        """Return whether no handler takes the message, and `errors` says to skip such types."""
        ignores = self._options.errors.get(UnknownType) == "ignore"
        return ignores and self._handlers.find(message) is None

    def key_of(self, delivery: Delivery, body: Body) -> str | None:
        """Return the key, before a class's declaration applies. Raises UnidentifiedError."""
        rule = self._options.key_from
        key = None if rule is None else self._read_text("key_from", rule, delivery, body)
        return delivery.message.key if key is None else key

    def version_of(self, delivery: Delivery, body: Body) -> int | None:
        """Return the version, before a class's declaration applies. Raises UnidentifiedError."""
        rule = self._options.version_from
        text = None if rule is None else self._read_text("version_from", rule, delivery, body)
        if text is None:
            return delivery.message.version
        if (version := _version(text)) is None:
            raise _error(
                f"its version by {rule_title(rule)} is not a 64-bit integer; correct "
                "`version_from` on the consumer"
            )
        return version

    def _read_text(self, option: str, rule: Rule, delivery: Delivery, body: Body) -> str | None:
        text = _read_text(option, rule, delivery, body)
        if text is not None:
            self._note_found(option, body)
        return text

    def _note_found(self, option: str, body: Body) -> None:
        self._counts.note_found(option)
        body.found_by += (option,)

    def with_decoded_key(self, message: Message) -> Message:
        """Decode the key by its topic's codec, whatever the type. Raises UnidentifiedError."""
        fields = message.broker_fields
        all_codecs = key_codecs(self._handlers, message.topic)
        codecs = [codec for codec in all_codecs if codec is not None and codec.decode_key]
        is_text = fields.key is None
        if not codecs or not message.key or (is_text and len(codecs) < len(all_codecs)):
            return message
        data = message.key.encode(errors="replace") if fields.key is None else fields.key
        try:
            key = decode_key(codecs, data, message)
        except ValueError as error:
            if is_text:
                return message
            raise _error(
                f"its key could not be decoded ({error}); correct the registry or the key "
                "deserializer, or name each class's topic"
            ) from None
        if key == message.key:
            return message
        fields = replace(fields, key=data, decoded_key=key, is_received=True)
        return replace(message, key=key, headers={**message.headers, FIELDS: fields.to_header()})

    def with_declared(self, message: Message) -> Message:
        """Fill in the key, version and sensitivity that its handler's class declares."""
        registration = self._handlers.find(message)
        declared = None if registration is None else registration.declared
        if registration is None or declared is None:
            return message
        if declared.sensitive and not is_sensitive(message):
            message = as_sensitive(message)
        has_rule = self._options.key_from is not None
        is_compared = not has_rule and self._compared.get(declared.name, 0) < _KEY_SAMPLE
        # `put` may override the declared key, and a producer's version counts per its own key.
        is_replaced = (
            self._prefers_declared_keys
            and message.version is None
            and not (self._keeps_put_ids and made_at(message.id))
        )
        needs_key = declared.key is not None and (message.key is None or is_compared or is_replaced)
        if not needs_key and (declared.version is None or message.version is not None):
            return message
        key, version, is_default = self._declared_values(message, registration, declared)
        if key is not None and message.key is not None and not (has_rule or is_replaced):
            self._compare_keys(message, key, declared)
            if key != message.key:
                version = None  # it counts per declared key, so another key's would look stale
        key = (key or message.key) if is_replaced or message.key is None else message.key
        version = version if message.version is None else message.version
        if (key, version) == (message.key, message.version):
            return message
        if is_default and None not in (key, version):
            message = self._with_default_version(message, declared, str(version))
        return with_identity(message, message.type, key, version)

    def _with_default_version(
        self, message: Message, declared: MessageType, version: str
    ) -> Message:
        """Warn once for each type, and add a header that rules and handlers do not see.

        The default of a nested field, or of a class with a codec, counts as an ordinary version.
        """
        self.warn(
            f"{declared.name} arrives without its field {declared.version!r}, so it has the "
            f"default version {version}, and is skipped once its key has a higher one",
            "to handle all such messages, make the default None",
        )
        return message.with_headers({**message.headers, DEFAULT_VERSION: version})

    def _declared_values(
        self, message: Message, registration: Registration, declared: MessageType
    ) -> tuple[str | None, int | None, bool]:
        """Return the key, the version, and whether `versions` would check a field's default."""
        names = declared.key, declared.version
        is_default = False
        try:
            event = registration.decode(message, self._max_bytes)
            key = _field_text(event, declared.key, message.key)
            version = _field_text(event, declared.version)
        except CodecUnavailable:
            raise
        except Exception:  # the attempt reports it, and `park` and `erase` still need the key
            key, version = (self._raw_field(message, registration.into, name) for name in names)
        else:
            if message.version is None and self._options.versions is not None:
                is_default = self._is_omitted(message, event, declared.version)
        return key or None, _version(version), is_default

    def _is_omitted(self, message: Message, event: object, name: str | None) -> bool:
        """A codec does not show what was omitted: Protobuf, for one, omits each 0."""
        cls: Any = type(event)
        if name is None or codec_of(cls) is not None or not has_default_value(event, name):
            return False
        return self._raw_field(message, cls, name) is None

    def _raw_field(self, message: Message, cls: Any, name: str | None) -> str | None:
        body = Body(message, self._max_bytes)
        body.codec = body_codec(self._handlers, message)
        with suppress(Exception):
            return name and body.text_at(wire_name(cls, name))
        return None

    def _compare_keys(self, message: Message, key: str, declared: MessageType) -> None:
        self._compared[declared.name] = self._compared.get(declared.name, 0) + 1
        is_put = made_at(message.id) is not None  # which may override the declared key
        if key != message.key and not is_put:
            self.warn(
                f"{declared.name} arrives with a key other than its field {declared.key!r}, so "
                "only the producer's key has an order, and the class's version is not read",
                "set `key_from` on the consumer to choose the key"
                + (", or give its codec a key deserializer" if message.broker_fields.key else ""),
            )

    def is_key_unknown(self, message: Message) -> bool:
        """Return whether a message without a key may get one after a fix of the consumer."""
        registration = self._handlers.find(message)
        if registration is None:
            return not self.is_ignored(message)
        if registration.declared is not None and registration.declared.key is not None:
            try:
                registration.decode(message, self._max_bytes)
            except Exception:
                return True
        return False

    def check_order(self, delivery: Delivery, message: Message) -> None:
        """Warn if the broker may divide the messages of a key that it does not know."""
        if message.key is None or not facts_of(delivery).is_partitioned:
            return
        if self._options.versions is not None and message.version is not None:
            return
        broker_key = delivery.message.key
        if broker_key is not None:
            earlier = self._broker_keys.get(message.key, broker_key)
            self._broker_keys[message.key] = broker_key
            if earlier == broker_key:
                return
        self.warn(
            f"the producer of {message.topic} does not partition by the consumer's key, so the "
            "messages of one key may be handled out of order",
            "have it send that key as the record key, session or message group, or set `versions`",
        )

    def warn(self, problem: str, fix: str) -> None:
        """Report a problem, unless it has been reported."""
        if problem not in self._warnings:
            self._warnings[problem] = None
            self._warn(printable(problem), fix)


def as_sensitive(message: Message) -> Message:
    """Return the message with the mark, and without headers that repeat its payload."""
    headers = {} if message.content_type == TEXT_FIELDS else message.headers
    return message.with_headers({**headers, SENSITIVE: "true"})


def _field_text(event: object, name: str | None, key: str | None = None) -> str | None:
    if name is None:
        return None
    value = declared_value(event, name)
    text = key_text(value, "field")
    return key if key and text and is_spelling_of(key, value) else text


def _read(option: str, rule: Rule, delivery: Delivery, body: Body) -> object:
    if (visible := without_internal_headers(delivery.message)) is not delivery.message:
        delivery = IdentifiedDelivery(delivery, visible)
    try:
        return rule.read(delivery, body) if isinstance(rule, FieldRule) else rule(delivery)
    except CodecUnavailable:
        raise
    except Exception as error:
        raise _error(
            f"its {_FIELDS[option]} could not be found by {rule_title(rule)}; unless the message "
            f"is malformed, correct `{option}` on the consumer"
        ) from error


def _read_text(option: str, rule: Rule, delivery: Delivery, body: Body) -> str | None:
    value = _read(option, rule, delivery, body)
    if type(value) is str:
        return value or None
    if isinstance(value, bool) or not isinstance(value, str | int | UUID | None):
        raise _error(
            f"its {_FIELDS[option]} is a {type(value).__name__}; `{option}` must return a string, "
            "an int or None"
        )
    return key_text(value, "field") or None


def _version(text: str | None) -> int | None:
    try:
        number = int(text or "")
    except ValueError:
        return None
    return number if -INT64_LIMIT <= number < INT64_LIMIT else None


def _no_id(reason: str) -> UnidentifiedError:
    error = _error(reason)
    error.lacks_id = True
    return error


def _error(reason: str) -> UnidentifiedError:
    return UnidentifiedError(printable(reason))
