"""Rename the members of a pydantic model's data from the names it writes to those it reads."""

from collections.abc import Mapping
from itertools import chain, repeat
from typing import Any

from postroom.codecs.pydantic_decimals import input_paths

_Schema = Mapping[str, Any]


def with_input_names(data: object, root: _Schema) -> object:
    """Return the plain data for the model with this core schema, without its computed fields."""
    definitions = {each["ref"]: each for each in root.get("definitions", ())}

    def renamed(data: object, schema: _Schema, config: _Schema) -> object:
        config = schema.get("config", config)
        if "fields" in schema and "schema" not in schema and isinstance(data, dict):
            members = _input_members(data, schema, config)
            return {name: renamed(*each, config) for name, each in members.items()}
        if (values := schema.get("values_schema")) and isinstance(data, dict):
            return {key: renamed(value, values, config) for key, value in data.items()}
        if (items := schema.get("items_schema")) and isinstance(data, list):
            places = chain(items, repeat(items[-1])) if isinstance(items, list) else repeat(items)
            return [renamed(item, next(places), config) for item in data]
        for inner in _inner_schemas(schema, definitions):
            data = renamed(data, inner, config)
        return data

    return renamed(data, root, {})


def _input_members(
    members: Mapping[str, object], schema: _Schema, config: _Schema
) -> dict[str, tuple[object, _Schema]]:
    """Return each member's value and schema, by the name that the model reads."""
    fields = schema["fields"]
    named = fields if isinstance(fields, dict) else {each["name"]: each for each in fields}
    computed = {
        each.get("alias", each["property_name"]) for each in schema.get("computed_fields", ())
    }
    outputs = {field.get("serialization_alias", name): name for name, field in named.items()}
    found: dict[str, tuple[object, _Schema]] = {
        key: (value, {}) for key, value in members.items() if key not in {*outputs, *computed}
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
