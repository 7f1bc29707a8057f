"""Quote the JSON numbers that pydantic reads as Decimal.

pydantic parses a number as a float first, which loses digits; a string it reads exactly.
"""

import re
from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

import msgspec

from postroom.codecs.errors import JSON_ERRORS

_Schema = Mapping[str, Any]

_FLOAT = re.compile(rb"-?\d+(?=[.eE])(\.\d+)?([eE][-+]?\d\d?)?")
_WRAPPERS = {"model", "dataclass", "definitions", "default", "nullable", "function-after"}
"""Schemas that pass their input on unchanged. In a union or a before-validator, a string may
have another result than a number, so those are not followed."""
_members = msgspec.json.Decoder(dict[str, msgspec.Raw]).decode
_items = msgspec.json.Decoder(list[msgspec.Raw]).decode


@dataclass(slots=True, kw_only=True)
class DecimalPaths:
    """The Decimal positions in a JSON value. Mutable, because a recursive model forms a cycle."""

    here: bool = False
    members: dict[str, DecimalPaths] = field(default_factory=dict)
    values: DecimalPaths | None = None
    items: DecimalPaths | None = None


def decimal_paths(schema: _Schema) -> DecimalPaths | None:
    """Return the Decimal positions in a pydantic core schema; None if it has none."""
    search = _Search(schema)
    places = search.visit(schema, {})
    return places if search.found else None


def quoted(payload: bytes, places: DecimalPaths) -> bytes:
    """Return the payload with the floats at these positions quoted as strings."""
    try:
        return _quoted(payload.strip(), places)
    except JSON_ERRORS:
        return payload  # pydantic accepts or reports it


def _quoted(data: bytes, places: DecimalPaths) -> bytes:
    def part(raw: msgspec.Raw, inner: DecimalPaths | None) -> msgspec.Raw:
        return raw if inner is None else msgspec.Raw(_quoted(bytes(raw), inner))

    if places.here:
        return b'"%s"' % data if _FLOAT.fullmatch(data) else data
    if data.startswith(b"{") and (places.members or places.values):
        members = _members(data).items()
        return msgspec.json.encode(
            {key: part(raw, places.members.get(key, places.values)) for key, raw in members}
        )
    if data.startswith(b"[") and places.items:
        return msgspec.json.encode([part(raw, places.items) for raw in _items(data)])
    return data


class _Search:
    def __init__(self, root: _Schema) -> None:
        self.found = False
        self._definitions = {each["ref"]: each for each in root.get("definitions", ())}
        self._visited: dict[str, DecimalPaths] = {}

    def visit(self, schema: _Schema, config: _Schema) -> DecimalPaths | None:
        kind, config = schema.get("type"), schema.get("config", config)
        if kind == "decimal":
            self.found = True
            return DecimalPaths(here=True)
        if kind in _WRAPPERS and not schema.get("custom_init"):
            return self.visit(schema["schema"], config)
        if kind == "definition-ref":
            return self._referred(schema["schema_ref"], config)
        if kind in {"model-fields", "typed-dict", "dataclass-args"}:
            return self._object(schema["fields"], config)
        return self._collection(schema, config)

    def _referred(self, ref: str, config: _Schema) -> DecimalPaths:
        if ref not in self._visited:
            places = self._visited[ref] = DecimalPaths()
            if found := self.visit(self._definitions.get(ref, {}), config):
                places.here, places.members = found.here, found.members
                places.values, places.items = found.values, found.items
        return self._visited[ref]

    def _collection(self, schema: _Schema, config: _Schema) -> DecimalPaths | None:
        kind, item = schema.get("type"), schema.get("items_schema", {})
        if kind == "dict":
            values = self.visit(schema.get("values_schema", {}), config)
            return DecimalPaths(values=values) if values else None
        if kind == "tuple" and len(item) == 1:
            item = item[0]
        elif kind not in {"list", "set", "frozenset"}:
            return None
        items = self.visit(item, config)
        return DecimalPaths(items=items) if items else None

    def _object(self, fields: Any, config: _Schema) -> DecimalPaths | None:
        named = fields if isinstance(fields, dict) else {each["name"]: each for each in fields}
        paths = {name: input_paths(name, each, config) for name, each in named.items()}
        readers = Counter(key for each in paths.values() for key in {path[0] for path in each})
        # With extra="allow", a second name of a field may be kept as an extra value.
        most = 1 if config.get("extra_fields_behavior") == "allow" else None
        members = {
            path[0]: places
            for name, each in named.items()
            if (places := self.visit(each["schema"], config))
            for path in paths[name][:most]
            if len(path) == 1 and readers[path[0]] == 1
        }
        return DecimalPaths(members=members) if members else None


def input_paths(name: str, schema: _Schema, config: _Schema) -> list[list[Any]]:
    """Return the paths at which pydantic looks for a field, in its order."""
    alias = schema.get("validation_alias")
    if not alias or config.get("validate_by_alias") is False:
        return [[name]]
    paths = [[alias]] if isinstance(alias, str) else alias
    if not isinstance(paths[0], list):
        paths = [paths]
    by_name = config.get("validate_by_name") or config.get("populate_by_name")
    return [*paths, [name]] if by_name else paths
