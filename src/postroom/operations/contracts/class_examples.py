"""Generate the example messages of a class.

Each passes through the class and through `encode`, so it is one that the producer can really send.
"""

import json
import re
from dataclasses import replace
from functools import partial
from typing import Any

from postroom.codecs import encode
from postroom.codecs.serializers import reader
from postroom.codecs.stable_content import with_sorted_sets
from postroom.message import Message, MessageType
from postroom.operations.contracts.examples import Examples
from postroom.operations.contracts.schemas import SCHEMAS, ClassSchema, Schema


def class_examples(cls: Any, declared: MessageType) -> tuple[list[Message], Examples]:
    """Return the messages, the most usual one first, and what the class has refused."""
    schema = ClassSchema(cls, "complete")
    _fix_type_field(schema.definitions, cls, declared)
    examples = Examples(schema.root, schema.definitions, cls.__name__, partial(_error_of, cls))
    messages = (_encoded(cls, value) for value in examples.values)
    return list({message.payload: message for message in messages}.values()), examples


def _fix_type_field(definitions: dict[str, Schema], cls: Any, declared: MessageType) -> None:
    """Leave one member to the first enum field that names the message's type.

    Case and separators do not count. A single word or the class's name may also be a state, as in
    the `previous` of `Shipped`, so those count only in a field such as `type`, `kind` or `event`.
    """
    names = [declared.name, *declared.aliases]
    certain = [name for name in names if re.search(r"[\W_]|[a-z][A-Z]", name)]
    possible = [*names, declared.name.rpartition(".")[2], cls.__name__]
    for properties in (schema.get("properties", {}) for schema in definitions.values()):
        for field, part in properties.items():
            target = definitions.get(part.get("$ref", "").removeprefix(SCHEMAS), part)
            members = {_letters(member): member for member in target.get("enum", ())}
            for name in possible if re.search(r"(?i)type|kind|event", field) else certain:
                if _letters(name) in members:
                    properties[field] = {"const": members[_letters(name)]}
                    return


def _letters(name: object) -> str:
    return re.sub(r"[\W_]", "", str(name)).casefold()


def _encoded(cls: Any, data: object) -> Message:
    event = reader(cls)(json.dumps(data).encode())
    message = encode(event, type=cls)
    return replace(message, payload=with_sorted_sets(message.payload, event))


def _error_of(cls: Any, data: object) -> str | None:
    try:
        payload = _encoded(cls, data).payload
    except Exception as error:  # noqa: BLE001 - a validator may raise anything
        return repr(error)
    # Such a value may be a secret, or differ in each run.
    return "it fills in a value" if _is_filled_in(data, json.loads(payload)) else None


def _is_filled_in(given: object, written: object) -> bool:
    """Return whether the class has replaced an empty value with one of its own."""
    if isinstance(given, dict) and isinstance(written, dict) and given:
        return any(_is_filled_in(value, written.get(name)) for name, value in given.items())
    if isinstance(given, list) and isinstance(written, list) and given:
        return any(map(_is_filled_in, given, written, strict=False))
    return given in (None, "", [], {}) and bool(written)
