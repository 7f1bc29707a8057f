"""Describe what an application sends and receives as an AsyncAPI 3 document.

The document depends only on the code and the routes, so it names no server.

The document has these extensions:

- `x-topic`, `x-exchange`, `x-queue` and `x-stream` of a channel are the names in the route or
  source, where `{outbox}` stands for a tenant.
- `x-key` and `x-version` of a message name a field, whose value is in each example's `headers`.
- `x-revision`, `x-aliases` and `x-sensitive` are the options of `@message`.
- `x-unchecked` says what a message's examples do not cover.
- `x-restricted` lists the fields of which a validator allows only some values.
- `x-pattern` of a schema is a pattern that other tools could refuse or misread.

The specification allows a message to fit only one object of its channel. Sent types differ in the
header `postroom-type`, which stands for the broker's field for a type. A handler's class that the
application does not send gets a channel object of its own, with the same address.

A sent class requires every field that it always writes. The formats `iso-time`, `iso-date-time` and
`iso-duration` are ISO 8601, where a zone is optional and a duration may have a fraction or a sign.
"""

import json
import re
from collections.abc import Iterable, Iterator
from itertools import count
from typing import Any, Literal

from postroom._internal.redact import redacted
from postroom.checks.sends import Sent, has_schema, sent_types
from postroom.codecs.errors import JSON_ERRORS
from postroom.codecs.serializers import codec_of, wire_name
from postroom.consumer import Consumer
from postroom.consumer.registration import Registration
from postroom.consumer.topics import topics_of
from postroom.errors import SettingsError
from postroom.message import Message, MessageType, message_type
from postroom.operations.contracts.class_examples import class_examples
from postroom.operations.contracts.schemas import ClassSchema, identifier, unused
from postroom.policies.route import Routes
from postroom.settings import Settings

FORMAT_KEY = "x-postroom-format"
FORMAT = 1
ANY_OUTBOX = "{outbox}"
"""The first word of a topic that each tenant has for itself."""
_Channel = dict[str, str]
"""A `topic`, and at most one of `exchange`, `queue` and `stream`."""


def published_handlers(consumer: Consumer) -> Iterator[Registration]:
    """Yield the handlers that a broker can reach, which leaves out tasks and local routes."""
    for registration in consumer.handlers.registrations if consumer.broker else ():
        route = (consumer.routes or Routes()).of_type(registration.types[0])
        if route is None or route.uses_broker or consumer.name not in route.consumers:
            yield registration


class Document:
    """Collects the channels, operations, messages and schemas."""

    def __init__(self, settings: Settings, consumers: Iterable[Consumer]) -> None:
        """Raises SettingsError if the application declares nothing."""
        self._channels: dict[str, dict[str, Any]] = {}
        self._operations: dict[str, dict[str, Any]] = {}
        self._messages: dict[str, dict[str, Any]] = {}
        self._schemas: dict[str, Any] = {}
        self._channel_keys: dict[str, list[str]] = {}
        self._sent_keys: dict[tuple[object, str], str] = {}
        self.warnings: list[str] = []
        for sent in sorted(sent_types(settings), key=lambda sent: (sent.declared.name, sent.topic)):
            self._add_sent(sent, settings)
        for consumer in sorted(consumers, key=lambda consumer: consumer.name):
            for registration in sorted(published_handlers(consumer), key=lambda entry: entry.types):
                self._add_received(consumer, registration)
        if not self._operations:
            raise SettingsError(
                "the application declares no message for a broker, and receives none; list the "
                "classes that it puts, as in Postroom.from_engine(engine, sends=[OrderPlaced])"
            )

    def text(self, title: str, version: str) -> str:
        """Return the JSON, with each example on one line, so that a diff is mostly the schemas."""
        lines: list[str] = []

        def placeholder(example: Message) -> str:
            lines.append(json.dumps(_example(example)))
            return f"\0{len(lines) - 1}"

        document = {
            "asyncapi": "3.0.0",
            "info": {"title": title, "version": version},
            FORMAT_KEY: FORMAT,
            "channels": self._channels,
            "operations": self._operations,
            "components": {"schemas": self._schemas, "messages": self._messages},
        }
        text = json.dumps(document, indent=2, default=placeholder)
        return (
            re.sub(r'(?m)^( {10})"\\u0000(\d+)"', lambda at: at[1] + lines[int(at[2])], text) + "\n"
        )

    def _add_sent(self, sent: Sent, settings: Settings) -> None:
        cls, declared, route, topic = sent
        if route.per_outbox and (settings.has_many_outboxes or settings.outbox_name):
            topic = f"{ANY_OUTBOX if settings.has_many_outboxes else settings.outbox_name}.{topic}"
        channel = {"topic": topic}
        for kind in ("exchange", "queue", "stream"):
            if getattr(route, kind) is not None:
                channel[kind] = route.destination.name_for(declared.name, topic)
        if (cls, declared.name) not in self._sent_keys:
            key = self._add_message(declared.name, cls, declared, "sent")
            self._sent_keys[cls, declared.name] = key
        key = self._sent_keys[cls, declared.name]
        self._add_operation("send", key, channel, key)

    def _add_received(self, consumer: Consumer, registration: Registration) -> None:
        cls, name = registration.into, registration.types[0]
        if cls is bytes:
            cls = None
        declared = None if cls is None else message_type(cls)
        if declared is None or declared.name != name:
            declared = MessageType(name=name)
        title = f"{consumer.name}.{name}"
        key = self._sent_keys.get((cls, name)) or self._add_message(
            title, cls, declared, "received"
        )
        for channel in _read_channels(consumer, registration):
            self._add_operation("receive", identifier(title), channel, key)

    def _add_message(
        self, name: str, cls: Any, declared: MessageType, mode: Literal["sent", "received"]
    ) -> str:
        key = unused(identifier(name), self._messages)
        message = self._messages[key] = {"name": declared.name}
        if mode == "sent":
            type_header = {"postroom-type": {"const": declared.name}}
            message["headers"] = {"type": "object", "properties": type_header}
        if cls is not None:
            message["contentType"] = getattr(codec_of(cls), "content_type", "application/json")
            message["x-revision"] = declared.revision
        options = {"x-aliases": list(declared.aliases), "x-sensitive": declared.sensitive}
        message |= {option: value for option, value in options.items() if value}
        for option, field in (("x-key", declared.key), ("x-version", declared.version)):
            if field is not None:
                message[option] = wire_name(cls, field) if has_schema(cls) else field
        unchecked = self._add_payload(key, cls, declared, mode)
        if unchecked and mode == "sent":
            message["x-unchecked"] = unchecked
            self.warnings.append(f"{declared.name}: {unchecked}")
        return key

    def _add_payload(
        self, key: str, cls: Any, declared: MessageType, mode: Literal["sent", "received"]
    ) -> str | None:
        """Add the schema and the examples; return what they do not cover."""
        if cls is None:
            return "it has no schema or example; if it has a class, declare it as MODULE:CLASS"
        if not has_schema(cls) or (mode == "received" and getattr(codec_of(cls), "decode", None)):
            return "its codec decides the bytes, so it has no schema or example"
        try:
            schema = ClassSchema(cls, mode, key)
        except (*JSON_ERRORS, NameError) as error:
            raise SettingsError(f"{cls.__name__} cannot be read from JSON: {error}") from error
        self._schemas |= schema.definitions
        self._messages[key]["payload"] = schema.root
        if mode == "received":
            return None
        messages, examples = class_examples(cls, declared)
        if messages:
            self._messages[key]["examples"] = messages
        if examples.restricted:
            self._messages[key]["x-restricted"] = list(examples.restricted)
        if not examples.refused:
            return None
        return (
            f"its class refused all generated values for {', '.join(examples.refused)}; give the "
            "fields `examples`, with pydantic's Field or Annotated[..., msgspec.Meta]"
        )

    def _add_operation(self, action: str, title: str, channel: _Channel, message_key: str) -> None:
        channel = {kind: redacted(name) for kind, name in channel.items()}
        keys = self._channel_keys.setdefault(json.dumps(channel, sort_keys=True), [])
        key = next((key for key in keys if self._may_share(key, message_key)), None)
        if key is None:
            name = ".".join(dict.fromkeys(reversed(channel.values())))
            keys.append(key := unused(identifier(name) or "_", self._channels))
            self._channels[key] = _channel(channel)
        reference = {"$ref": f"#/components/messages/{message_key}"}
        self._channels[key]["messages"][message_key] = reference
        self._operations[unused(f"{action}.{title}", self._operations)] = {
            "action": action,
            "channel": {"$ref": f"#/channels/{key}"},
            "messages": [{"$ref": f"#/channels/{key}/messages/{message_key}"}],
        }

    def _may_share(self, channel_key: str, message_key: str) -> bool:
        """Return whether the header tells the message from the channel's other messages."""
        keys = {*self._channels[channel_key]["messages"], message_key}
        types = {self._messages[key]["name"] for key in keys if "headers" in self._messages[key]}
        return len(keys) in {1, len(types)}


def _read_channels(consumer: Consumer, registration: Registration) -> list[_Channel]:
    source = consumer.source
    prefix = f"{ANY_OUTBOX}." if consumer.handlers.matcher.prefix else ""
    own = topics_of(registration, consumer.routes or Routes(), source) or source.topics
    topics = [prefix + topic for topic in own]
    if source.exchanges:
        bindings = source.exchanges if isinstance(source.exchanges, dict) else {}
        channels = []
        for exchange in source.exchanges:
            keys = bindings.get(exchange, topics)
            routing_keys = keys if keys and not isinstance(keys, dict) else ["#"]
            channels += [{"topic": key, "exchange": exchange} for key in routing_keys]
        return channels
    if source.queue is not None:
        return [{"queue": source.queue}]
    if source.stream is not None:
        return [{"topic": topic, "stream": source.stream} for topic in source.topics] or [
            {"stream": source.stream}
        ]
    return [{"topic": topic} for topic in topics]


def _channel(names: _Channel) -> dict[str, Any]:
    """An address may not have wildcards, so they become parameters."""
    numbers = count(1)
    address = names.get("queue") or names.get("stream") or names["topic"]
    address = re.sub(r"[*#?]", lambda _: f"{{wildcard{next(numbers)}}}", address)
    channel: dict[str, Any] = {"address": address}
    if parameters := re.findall(r"\{([^}]+)\}", address):
        channel["parameters"] = {name: {} for name in parameters}
    if "exchange" in names:
        channel["bindings"] = {
            "amqp": {"is": "routingKey", "exchange": {"name": names["exchange"]}}
        }
    return channel | {f"x-{kind}": name for kind, name in names.items()} | {"messages": {}}


def _example(message: Message) -> dict[str, object]:
    fields = {"postroom-key": message.key, "postroom-version": message.version}
    headers = {name: str(value) for name, value in fields.items() if value is not None}
    return {"payload": json.loads(message.payload), **({"headers": headers} if headers else {})}
