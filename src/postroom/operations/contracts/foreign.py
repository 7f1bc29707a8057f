"""Read the messages of an AsyncAPI 2 or 3 document that another tool has written.

Where the application sends to an address, only the sent messages count. At any other address, the
messages that it receives stand in for them. A message's type is its topic, as for any message
without a type, unless a binding or a CloudEvents header gives one.
"""

import json
import re
from collections.abc import Iterator
from dataclasses import replace
from functools import cache, partial
from pathlib import Path
from typing import Any
from urllib.parse import unquote

from postroom.codecs.foreign import may_be_json
from postroom.message import Message
from postroom.operations.contracts.contract import Content, Contract
from postroom.operations.contracts.foreign_schemas import schema_examples
from postroom.operations.contracts.references import References
from postroom.policies.route import Route

_MALFORMED = (TypeError, AttributeError, LookupError, ArithmeticError, RecursionError)
"""What a value of the wrong kind causes."""
_SCHEMA_FORMATS = ("application/vnd.aai.asyncapi", "application/schema+", "application/vnd.oai.")
_ADDRESSES = (("kafka", "topic"), ("nats", "subject"), ("redis", "channel"))
_TYPE_HEADER = re.compile(r"(?i)(ce|cloudevents)[-_:]type")
_Use = tuple[str, Any, Any, dict[str, Any], bool]
"""A channel's key, the channel, an operation, its messages by key, and whether they are sent."""


def foreign_contracts(path: Path, data: dict[str, Any]) -> list[Contract]:
    """Raises ValueError; a fault within one message's schema only leaves that message unchecked."""
    reader = _Reader(References(path, data))
    uses = reader.of_version_2() if str(data["asyncapi"])[0] == "2" else reader.of_version_3()
    try:
        return _contracts(reader, uses)
    except _MALFORMED as error:
        raise ValueError(f"a channel, operation or message has a wrong value ({error})") from error


def _contracts(reader: _Reader, uses: Iterator[_Use]) -> list[Contract]:
    found: dict[tuple[Route, str, int], Contract] = {}
    for key, channel, operation, messages, is_sent in uses:
        route, topic = reader.address(key, channel, operation)
        for name, message in messages.items():
            identity, contract = reader.contract(name, message, route, topic)
            if is_sent or (route, topic, identity) not in found:
                found[route, topic, identity] = contract._replace(is_sent=is_sent)
    sent = {key[:2] for key, contract in found.items() if contract.is_sent}
    return [each for key, each in found.items() if each.is_sent or key[:2] not in sent]


class _Reader:
    def __init__(self, references: References) -> None:
        self._references = references
        self._root = references.root

    def _at(self, value: Any, *names: str) -> Any:
        """Return a nested value, through references; an empty dict if it is missing."""
        for name in names:
            value = self._references.follow(value).get(name) or {}
        return self._references.follow(value)

    def of_version_2(self) -> Iterator[_Use]:
        """There, `subscribe` is what the application sends."""
        for key, given in self._at(self._root, "channels").items():
            channel = self._at(given or {})
            for verb in ("subscribe", "publish"):
                operation = self._at(channel, verb)
                messages = [operation["message"]] if operation.get("message") else []
                if messages and "oneOf" in (only := self._or_itself(messages[0])):
                    messages = only["oneOf"]
                yield key, channel, operation, _numbered(key, messages), verb == "subscribe"

    def of_version_3(self) -> Iterator[_Use]:
        """A reply goes in the other direction than its operation."""
        channels = {
            key: self._at(each or {}) for key, each in self._at(self._root, "channels").items()
        }
        keys = {id(channel): key for key, channel in channels.items()}
        used = set()
        for operation in map(self._at, self._at(self._root, "operations").values()):
            sends = operation.get("action") == "send"
            for part, is_sent in ((operation, sends), (self._at(operation, "reply"), not sends)):
                if channel := self._at(
                    part if part.get("channel") else part and operation, "channel"
                ):
                    key = keys.get(id(channel), "")
                    used.add(key)
                    listed = _numbered(key, part.get("messages") or [])
                    yield key, channel, part, listed or self._at(channel, "messages"), is_sent
        for key in (key for key in channels if key not in used):
            yield key, channels[key], {}, self._at(channels[key], "messages"), False

    def _or_itself(self, message: Any) -> Any:
        try:
            return self._at(message)
        except ValueError:
            return message  # `contract` reports the reference

    def address(self, key: str, channel: Any, operation: Any) -> tuple[Route, str]:
        """Return the route and the topic. A binding comes first: a key may name a handler too."""
        bound = (self._at(channel, "bindings", broker, name) for broker, name in _ADDRESSES)
        topic = str(next(filter(None, bound), channel.get("address") or key))
        amqp = self._at(channel, "bindings", "amqp")
        exchange, queue = self._at(amqp, "exchange", "name"), self._at(amqp, "queue", "name")
        keys = self._at(operation, "bindings", "amqp", "cc")
        routing_key = keys[0] if isinstance(keys, list) else keys
        if exchange and amqp.get("is") != "queue":
            return Route(exchange=exchange), str(routing_key or queue or topic)
        if queue or amqp.get("is") == "queue" or self._at(amqp, "exchange", "type") == "default":
            name = str(queue or routing_key or topic)
            return Route(queue=name), name
        return Route(), topic

    def contract(self, key: str, given: Any, route: Route, topic: str) -> tuple[int, Contract]:
        """Also return a number that all references to the message share."""
        template = Message(id="example", type=topic, topic=topic, payload=b"")
        try:
            *references, own = self._references.path(given)
            parts = [*map(self._at, own.get("traits", ())), own]
            message = {name: value for part in parts for name, value in part.items()}
            headers = dict(pair for part in parts for pair in self._fixed_headers(part))
            types = (value for name, value in headers.items() if _TYPE_HEADER.fullmatch(name))
            kind = next(types, self._at(message, "bindings", "amqp", "messageType"))
        except ValueError as error:
            content = Content(unchecked=str(error))
            return id(given), Contract(key, route, template, lambda: content)
        if references:
            key = unquote(references[-1]["$ref"].rstrip("#").rpartition("/")[2])
        content_type = message.get("contentType") or self._root.get("defaultContentType")
        template = replace(
            template,
            type=str(kind or topic),
            headers=headers,
            content_type=str(content_type or template.content_type),
        )
        name = str(message.get("name") or message.get("messageId") or key)
        return id(own), Contract(
            name, route, template, cache(partial(self._content, message, template))
        )

    def _fixed_headers(self, message: Any) -> Iterator[tuple[str, str]]:
        schema = self._at(message, "headers", "schema") or self._at(message, "headers")
        for name, part in self._at(schema, "properties").items():
            match self._at(part):
                case {"const": value} | {"enum": [value]}:
                    yield name, str(value)

    def _content(self, message: dict[str, Any], template: Message) -> Content:
        try:
            payloads = self._payloads(message, template.content_type)
        except ValueError as error:
            return Content(unchecked=str(error))
        except _MALFORMED as error:
            return Content(unchecked=f"its schema is malformed or too deep ({error!s:.200})")
        return Content(
            [
                replace(template, id=f"example-{number}", payload=json.dumps(payload).encode())
                for number, payload in enumerate(payloads, 1)
            ]
        )

    def _payloads(self, message: dict[str, Any], content_type: str) -> list[Any]:
        payload, schema_format = message.get("payload"), message.get("schemaFormat")
        if not may_be_json(content_type):
            raise ValueError(f"it is sent as {content_type}, and only JSON is generated")
        if schema_format is None and isinstance(wrapper := self._at(payload), dict):
            schema_format = wrapper.get("schemaFormat")
            payload = wrapper.get("schema", payload)
        if not (schema_format or _SCHEMA_FORMATS[0]).startswith(_SCHEMA_FORMATS):
            raise ValueError(f"its schema is {schema_format:.100}, and only JSON Schema is read")
        return schema_examples(payload if isinstance(payload, dict) else {}, self._references)


def _numbered(key: str, messages: list[Any]) -> dict[str, Any]:
    return {f"{key}-{at}" if at > 1 else key: each for at, each in enumerate(messages, 1)}
