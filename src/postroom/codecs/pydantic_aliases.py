"""Rename the members of a pydantic model's JSON from the names it writes to those it reads."""

from collections.abc import Mapping
from itertools import chain, repeat
from typing import Any

import msgspec

from postroom.codecs.errors import JSON_ERRORS
from postroom.codecs.pydantic_decimals import input_paths

_Schema = Mapping[str, Any]
_members = msgspec.json.Decoder(dict[str, msgspec.Raw]).decode
_items = msgspec.json.Decoder(list[msgspec.Raw]).decode


def with_input_names(payload: bytes, root: _Schema) -> bytes:
    """Return the payload for the model with this core schema, without its computed fields."""
    definitions = {each["ref"]: each for each in root.get("definitions", ())}

    def part(raw: msgspec.Raw, schema: _Schema, config: _Schema) -> msgspec.Raw:
        return msgspec.Raw(renamed(bytes(raw), schema, config))

    def renamed(data: bytes, schema: _Schema, config: _Schema) -> bytes:
        config = schema.get("config", config)
        if "fields" in schema and "schema" not in schema and data.startswith(b"{"):
            members = _input_members(_members(data), schema, config)
            return msgspec.json.encode(
                {name: part(*each, config) for name, each in members.items()}
            )
        if (values := schema.get("values_schema")) and data.startswith(b"{"):
            pairs = _members(data).items()
            return msgspec.json.encode({key: part(raw, values, config) for key, raw in pairs})
        if (items := schema.get("items_schema")) and data.startswith(b"["):
            places = chain(items, repeat(items[-1])) if isinstance(items, list) else repeat(items)
            return msgspec.json.encode([part(raw, next(places), config) for raw in _items(data)])
        for inner in _inner_schemas(schema, definitions):
            data = renamed(data, inner, config)
        return data

    try:
        return renamed(payload.strip(), root, {})
    except JSON_ERRORS:
        return payload  # pydantic accepts or reports it


def _input_members(
    members: Mapping[str, msgspec.Raw], schema: _Schema, config: _Schema
) -> dict[str, tuple[msgspec.Raw, _Schema]]:
    """Return each member's JSON and schema, by the name that the model reads."""
    fields = schema["fields"]
    named = fields if isinstance(fields, dict) else {each["name"]: each for each in fields}
    computed = {
        each.get("alias", each["property_name"]) for each in schema.get("computed_fields", ())
    }
    outputs = {field.get("serialization_alias", name): name for name, field in named.items()}
    found: dict[str, tuple[msgspec.Raw, _Schema]] = {
        key: (raw, {}) for key, raw in members.items() if key not in {*outputs, *computed}
    }
    for key in outputs.keys() & members.keys():
        field = named[outputs[key]]
        names = (path[0] for path in input_paths(outputs[key], field, config) if len(path) == 1)
        found[next(names, key)] = members[key], field["schema"]
    return found


def _inner_schemas(schema: _Schema, definitions: Mapping[str, _Schema]) -> list[_Schema]:
    """Return the schemas to which this one passes its input."""
    if "schema_ref" in schema:
        return [definitions[schema["schema_ref"]]]
    choices = schema.get("choices", [schema["schema"]] if "schema" in schema else [])
    listed = choices.values() if isinstance(choices, dict) else choices
    return [choice[0] if isinstance(choice, tuple) else choice for choice in listed]
