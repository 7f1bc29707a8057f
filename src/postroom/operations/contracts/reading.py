"""Read the messages of an AsyncAPI document; one that Postroom has written brings its examples.

A document is only data: nothing that it names is imported or fetched.
"""

import json
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any

import msgspec
from msgspec import field

from postroom.codecs.revisions import REVISION
from postroom.errors import SettingsError
from postroom.message import Message
from postroom.operations.contracts.contract import Content, Contract
from postroom.operations.contracts.document import FORMAT, FORMAT_KEY
from postroom.operations.contracts.files import read_data
from postroom.policies.route import Route


class _Operation(msgspec.Struct):
    action: str
    channel: dict[str, Any]
    messages: list[dict[str, Any]]


class _Channel(msgspec.Struct):
    topic: str = field(name="x-topic")
    exchange: str | None = field(name="x-exchange", default=None)
    queue: str | None = field(name="x-queue", default=None)
    stream: str | None = field(name="x-stream", default=None)


class _Headers(msgspec.Struct, frozen=True):
    key: str | None = field(name="postroom-key", default=None)
    version: int | None = field(name="postroom-version", default=None)


class _Example(msgspec.Struct):
    payload: Any
    headers: _Headers = _Headers()


class _Message(msgspec.Struct):
    name: str
    content_type: str | None = field(name="contentType", default=None)
    revision: int = field(name="x-revision", default=1)
    key: str | None = field(name="x-key", default=None)
    version: str | None = field(name="x-version", default=None)
    unchecked: str | None = field(name="x-unchecked", default=None)
    restricted: list[str] = field(name="x-restricted", default_factory=list)
    examples: list[_Example] = []


def read_contracts(path: Path) -> list[Contract]:
    """Raises SettingsError for a file that is missing, malformed or too large."""
    try:
        return _read(path)
    except ValueError as error:  # msgspec's errors too
        raise SettingsError(f"{path}: {error}") from error
    except ModuleNotFoundError as error:
        raise SettingsError(
            f"{path}: YAML and other tools' documents need the extra `asyncapi`: "
            "pip install 'postroom[asyncapi]'"
        ) from error


def _read(path: Path) -> list[Contract]:
    document = read_data(path)
    if not isinstance(document, dict) or str(document.get("asyncapi"))[:2] not in {"2.", "3."}:
        raise ValueError(
            "is not an AsyncAPI document of version 2 or 3; check its field `asyncapi`"
        )
    if FORMAT_KEY not in document:
        from postroom.operations.contracts.foreign import foreign_contracts  # noqa: PLC0415 - extra

        return foreign_contracts(path, document)
    if document[FORMAT_KEY] != FORMAT:
        raise ValueError("has a newer format; upgrade Postroom to read it")
    try:
        return _contracts(document)
    except ValueError as error:
        raise ValueError(
            f"is malformed: {error}; write it again with `postroom asyncapi`"
        ) from error


def _contracts(document: dict[str, Any]) -> list[Contract]:
    contracts = []
    operations = _resolved(document, {"$ref": "#/operations"}, dict[str, _Operation])
    for operation in (each for each in operations.values() if each.action == "send"):
        channel = _resolved(document, operation.channel, _Channel)
        route = Route(exchange=channel.exchange, queue=channel.queue, stream=channel.stream)
        for reference in operation.messages:
            described = _resolved(document, reference, _Message)
            template = Message(
                id="example",
                type=described.name,
                topic=channel.topic,
                payload=b"",
                content_type=described.content_type or "application/json",
                headers={} if described.revision == 1 else {REVISION: str(described.revision)},
            )
            declared = {"key": described.key, "version": described.version}
            content = partial(_content, described, template)
            contracts.append(Contract(described.name, route, template, content, declared))
    return contracts


def _content(described: _Message, template: Message) -> Content:
    examples = [
        replace(
            template,
            id=f"example-{number}",
            payload=json.dumps(example.payload, separators=(",", ":")).encode(),
            key=example.headers.key,
            version=example.headers.version,
        )
        for number, example in enumerate(described.examples, 1)
    ]
    return Content(examples, described.unchecked, described.restricted)


def _resolved[T](document: object, value: Any, kind: type[T]) -> T:
    followed = ["the operation"]
    while isinstance(value, dict) and "$ref" in value:
        reference = value["$ref"]
        if not isinstance(reference, str) or not reference.startswith("#/"):
            raise ValueError(f"{reference!r:.100} is outside the document, and is not followed")
        if reference in followed:
            raise ValueError(f"{reference!r:.100} refers to itself")
        followed.append(reference)
        value = document
        for step in reference.split("/")[1:]:
            if not isinstance(value, dict) or step not in value:
                raise ValueError(f"{reference!r:.100} does not exist")
            value = value[step]
    try:
        return msgspec.convert(value, kind, strict=False)
    except msgspec.ValidationError as error:
        raise ValueError(f"in {followed[-1]:.100}: {error}") from None
