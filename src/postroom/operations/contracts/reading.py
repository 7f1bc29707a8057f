"""Read the sent messages of a document that `postroom asyncapi` has written.

The document is only data: nothing that it names is imported or fetched.
"""

import json
from pathlib import Path
from typing import Any, NamedTuple

import msgspec
from msgspec import field

from postroom.codecs.revisions import REVISION
from postroom.errors import SettingsError
from postroom.message import Message
from postroom.operations.contracts.document import FORMAT, FORMAT_KEY
from postroom.policies.route import Route

_WRITE_IT = "write it with `postroom asyncapi` in the producer's project"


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


class Contract(NamedTuple):
    """One type that a document's application sends to one channel."""

    route: Route
    """Has the channel's exchange, queue or stream."""
    template: Message
    """Has the type, the topic and the revision, but no payload."""
    described: _Message

    def examples(self) -> list[Message]:
        """Return the examples, each with an id of its own."""
        return [
            Message(
                id=f"example-{number}",
                type=self.template.type,
                topic=self.template.topic,
                headers=self.template.headers,
                content_type=self.template.content_type,
                payload=json.dumps(example.payload, separators=(",", ":")).encode(),
                key=example.headers.key,
                version=example.headers.version,
            )
            for number, example in enumerate(self.described.examples, 1)
        ]


def read_contracts(path: Path) -> list[Contract]:
    """Raises SettingsError for a file that is missing, malformed or from another tool."""
    try:
        document = json.loads(path.read_bytes())  # which also takes UTF-16, as PowerShell writes
    except OSError as error:
        raise SettingsError(f"{path}: cannot be read: {error.strerror}; {_WRITE_IT}") from error
    except (ValueError, RecursionError) as error:
        raise SettingsError(f"{path}: not JSON ({error}); {_WRITE_IT}") from error
    if not isinstance(document, dict) or FORMAT_KEY not in document:
        raise SettingsError(
            f"{path}: not an AsyncAPI document of Postroom, whose examples are needed; {_WRITE_IT}"
        )
    if document[FORMAT_KEY] != FORMAT:
        raise SettingsError(f"{path}: has a newer format; upgrade Postroom to read it")
    try:
        return _contracts(document)
    except (ValueError, RecursionError) as error:  # msgspec's errors too
        raise SettingsError(f"{path}: malformed: {error}; {_WRITE_IT}") from error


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
            contracts.append(Contract(route, template, described))
    return contracts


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
