"""Generate the examples of a JSON Schema that another tool has written.

The schema is first reduced to the form of Postroom's own: unions of alternatives that each have one
type. A `oneOf` counts as `anyOf`, because documents rarely keep their members apart. A validator
then accepts or refuses each generated value, as a class does for Postroom's own examples.
"""

import json
from functools import reduce
from itertools import product
from math import prod
from typing import Any

import jsonschema_rs

from postroom.operations.contracts.examples import Examples
from postroom.operations.contracts.references import References
from postroom.operations.contracts.schemas import SCHEMAS, Schema

_MAX_ALTERNATIVES = 256
_MAX_STEPS = 200_000
_BYTES_PER_STEP = 500
_TOO_LARGE = "its schema is too large to generate examples"
_COMPOSED = ("$ref", "allOf", "anyOf", "oneOf")
_SINGLE = ("items", "additionalProperties", "additionalItems", "propertyNames", "contains")
_CONDITIONS = ("not", "if", "then", "else")
_NAMED = ("properties", "patternProperties", "dependencies")
_LOWER = ("minimum", "exclusiveMinimum", "minLength", "minItems", "minProperties")
_UPPER = ("maximum", "exclusiveMaximum", "maxLength", "maxItems", "maxProperties")
_KEPT = {*_SINGLE, *_CONDITIONS, *_NAMED, *_LOWER, *_UPPER, "type", "enum", "const", "required"}
_KEPT |= {"format", "pattern", "multipleOf", "uniqueItems", "contentEncoding"}
_IMPLIED = {"properties": "object", "items": "array", "pattern": "string", "minimum": "number"}
_BITS = {"int8": 7, "int16": 15, "int32": 31}
_PYDANTIC_DECIMAL = "^(?!^[-+.]*$)"


def schema_examples(payload: Any, references: References) -> list[Any]:
    """Return the payloads. Raises ValueError if they would not cover the schema."""
    reducer = _Reducer(references)
    root = reducer.reduced(payload)
    described = reducer.definitions.get(root.get("$ref", "").removeprefix(SCHEMAS), root)
    if not all(map(_describes_content, described.get("anyOf", [described]))):
        raise ValueError("its schema does not describe the payload's fields")
    whole = {"allOf": [root], "components": {"schemas": reducer.definitions}}
    try:
        validator = jsonschema_rs.Draft7Validator(whole, validate_formats=True, offline=True)
    except jsonschema_rs.ValidationError as error:
        raise ValueError(f"its schema is invalid: {error.message:.200}") from error
    errors = []

    def error_of(value: object) -> str | None:
        reducer.spend(1 + len(json.dumps(value)) // _BYTES_PER_STEP)
        if validator.is_valid(value):
            return None
        error = next(validator.iter_errors(value))
        errors.append(".".join(map(str, error.instance_path)))
        return f"{error.instance_path} {error.schema_path}"

    examples = Examples(root, reducer.definitions, "payload", error_of, reducer.spend)
    if examples.refused or not examples.values:
        fields = ", ".join(examples.refused) if examples.values else "".join(errors[:1])
        raise ValueError(
            f"no generated value fits {fields or 'the payload'}; give the fields `examples`"
        )
    return examples.values


class _Reducer:
    def __init__(self, references: References) -> None:
        self.definitions: dict[str, Schema] = {}
        self._references = references
        self._keys: dict[str, str] = {}
        self._steps = 0

    def spend(self, steps: int) -> None:
        """Count work, because a few references can describe billions of values."""
        self._steps += steps
        if self._steps > _MAX_STEPS:
            raise ValueError(_TOO_LARGE)

    def reduced(self, schema: Any) -> Any:
        """A composed schema becomes a definition, because it may contain itself."""
        if isinstance(schema, list):
            return [part if isinstance(part, str) else self.reduced(part) for part in schema]
        if not isinstance(schema, dict):
            return {} if schema is True else schema
        if not any(keyword in schema for keyword in _COMPOSED):
            return self._union(schema)
        text = json.dumps(schema)
        self.spend(len(text) // _BYTES_PER_STEP)
        if text not in self._keys:
            key = self._keys[text] = str(len(self._keys))
            self.definitions[key] = self._union(schema)
        return {"$ref": SCHEMAS + self._keys[text]}

    def _union(self, schema: Schema) -> Schema:
        members = [self._with_reduced_parts(each) for each in self._alternatives(schema, ())]
        if _is_pydantic_decimal(members):
            text = next(member for member in members if member["type"] == "string")
            number = next(member for member in members if member["type"] == "number")
            text |= number | {"type": "string", "format": "decimal"}
        if not members:
            return {"not": {}}
        return members[0] if len(members) == 1 else {"anyOf": members}

    def _with_reduced_parts(self, schema: Schema) -> Schema:
        result = dict(schema)
        is_closed = (
            schema.get("additionalProperties") is False and "patternProperties" not in schema
        )
        has_fields = is_closed or "properties" in schema or "required" in schema
        if schema.get("type") == "object" and has_fields:
            other = schema.get("additionalProperties", {})
            listed = schema.get("properties", {})
            unlisted = {name: other for name in schema.get("required", ()) if name not in listed}
            result["properties"] = listed | unlisted
        for keyword, value in result.items():
            if keyword in _NAMED:
                parts = {name: part for name, part in value.items() if part is not False}
                result[keyword] = {name: self.reduced(part) for name, part in parts.items()}
            elif keyword in _SINGLE + _CONDITIONS:
                result[keyword] = self.reduced(value)
        return result

    def _alternatives(self, schema: Any, around: tuple[str, ...]) -> list[Schema]:
        """`around` are the references that lead here; a subtype and its base name each other."""
        self.spend(1)
        if isinstance(schema, bool):
            return [{}] if schema else []
        factors = [_by_type(schema)]
        if "$ref" in schema and schema["$ref"] not in around:
            target = self._references.target(schema["$ref"])
            factors.append(self._alternatives(target, (*around, schema["$ref"])))
        factors += [self._alternatives(part, around) for part in schema.get("allOf", ())]
        for members in (schema.get("anyOf"), schema.get("oneOf")):
            if members and not any({"$ref": reference} in members for reference in around):
                factors.append(
                    [one for part in members for one in self._alternatives(part, around)]
                )
        if prod(map(len, factors)) > _MAX_ALTERNATIVES:
            raise ValueError(_TOO_LARGE)
        merged = (reduce(_both, parts) for parts in product(*factors))
        possible = [each for each in merged if each.get("type") != [] and each.get("enum") != []]
        return [*possible, {"type": "null"}] if schema.get("nullable") is True else possible


def _by_type(schema: Schema) -> list[Schema]:
    """Return the schema's own keywords once for each of its types, in the form of draft 7."""
    own = {keyword: value for keyword, value in schema.items() if keyword in _KEPT}
    if "prefixItems" in schema:
        own["items"] = schema["prefixItems"]
    if not isinstance(own.get("required", []), list):
        del own["required"]
    if "const" in own:
        own["enum"] = [own.pop("const")]
    for exclusive, bound in (("exclusiveMinimum", "minimum"), ("exclusiveMaximum", "maximum")):
        if isinstance(own.get(exclusive), bool) and own.pop(exclusive):  # as in OpenAPI 3.0
            own[exclusive] = own.pop(bound)
    if bits := _BITS.get(own.get("format", "")):
        own = _both(own, {"minimum": -(2**bits), "maximum": 2**bits - 1})
    given = schema.get("examples", [schema["example"]] if "example" in schema else None)
    if isinstance(given, list):
        own["examples"] = given
    kinds = own.get("type") or next((_IMPLIED[name] for name in _IMPLIED if name in own), None)
    if kinds is None:
        return [own]
    return [own | {"type": kind} for kind in (kinds if isinstance(kinds, list) else [kinds])]


def _both(first: Schema, second: Schema) -> Schema:
    """Return the intersection; if that is empty, so is its `type` or `enum`."""
    result = first | second
    for keyword in [keyword for keyword in first if keyword in second]:
        one, other = first[keyword], second[keyword]
        if one == other:
            continue
        if keyword == "type":
            is_integer = [one, other] in (["integer", "number"], ["number", "integer"])
            result[keyword] = "integer" if is_integer else []
        elif keyword == "enum":
            result[keyword] = [member for member in one if member in other]
        elif keyword == "required":
            result[keyword] = list(dict.fromkeys(one + other))
        elif keyword == "properties":
            shared = {name: {"allOf": [one[name], other[name]]} for name in one if name in other}
            result[keyword] = one | other | shared
        elif keyword in _SINGLE and not isinstance(one, list) and not isinstance(other, list):
            result[keyword] = {"allOf": [one, other]}
        elif keyword in _LOWER + _UPPER:
            result[keyword] = max(one, other) if keyword in _LOWER else min(one, other)
    return result


def _is_pydantic_decimal(members: list[Schema]) -> bool:
    """Pydantic describes a `Decimal` as a number or a text, which alone could be any word."""
    if [member.get("type") for member in members] not in (
        ["number", "string"],
        ["number", "string", "null"],
    ):
        return False
    text = members[1]
    is_free = text.keys() <= {"type", "pattern", "examples"}
    return is_free and text.get("pattern", _PYDANTIC_DECIMAL).startswith(_PYDANTIC_DECIMAL)


def _describes_content(schema: Schema) -> bool:
    if schema.get("type") == "object":
        return any(map(schema.get, ("properties", "additionalProperties", "patternProperties")))
    return "type" in schema or "enum" in schema
