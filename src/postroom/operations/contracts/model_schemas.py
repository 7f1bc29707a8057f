"""Adapt pydantic's schemas to the JSON that Postroom writes, and to draft 7."""

import re
from enum import Flag
from typing import Any

from pydantic import TypeAdapter
from pydantic.json_schema import GenerateJsonSchema
from pydantic_core import PydanticOmit

from postroom.operations.contracts.keywords import flag_schema, with_portable_pattern

_NAMED_SCHEMAS = ("properties", "$defs")
_SCHEMA_LISTS = ("anyOf", "oneOf", "allOf", "prefixItems")
_SINGLE_SCHEMAS = ("items", "additionalProperties", "propertyNames", "not")
_DROPPED = ("default", "discriminator", "title", "contentSchema")
"""A default may be a secret or the current time. AsyncAPI has a `discriminator` of its own."""
_BOUNDS = {"ge": "minimum", "gt": "exclusiveMinimum", "le": "maximum", "lt": "exclusiveMaximum"}
_FLAGS = {"i": re.IGNORECASE, "m": re.MULTILINE, "s": re.DOTALL, "x": re.VERBOSE}


class _Received(GenerateJsonSchema):
    has_codec = False
    """Such a class sends its computed fields, and times without a zone."""

    def emit_warning(self, kind: Any, detail: str) -> None:
        """Stay silent: the warnings are about defaults and discriminators, which are dropped."""

    def decimal_schema(self, schema: Any) -> dict[str, Any]:
        bounds = {
            keyword: float(schema[name]) for name, keyword in _BOUNDS.items() if name in schema
        }
        return {"type": "string", "format": "decimal", **bounds}

    def datetime_schema(self, schema: Any) -> dict[str, Any]:
        result = super().datetime_schema(schema)
        zone = schema.get("tz_constraint", "naive" if self.has_codec else "aware")
        return _with_format(result, "iso-date-time") if zone == "naive" else result

    def enum_schema(self, schema: Any) -> dict[str, Any]:
        cls = schema["cls"]
        return flag_schema(cls) if issubclass(cls, Flag) else super().enum_schema(schema)

    def str_schema(self, schema: Any) -> dict[str, Any]:
        result = super().str_schema(schema)
        used = getattr(schema.get("pattern"), "flags", 0)
        flags = "".join(letter for letter, flag in _FLAGS.items() if used & flag)
        return result | {"pattern": f"(?{flags}){result['pattern']}"} if flags else result

    def time_schema(self, schema: Any) -> dict[str, Any]:
        return _with_format(super().time_schema(schema), "iso-time")

    def timedelta_schema(self, schema: Any) -> dict[str, Any]:
        return _with_format(super().timedelta_schema(schema), "iso-duration")

    def json_schema(self, schema: Any) -> dict[str, Any]:  # noqa: ARG002
        return {"type": "string", "contentMediaType": "application/json"}

    def ser_schema(self, schema: Any) -> dict[str, Any] | None:
        module = getattr(schema.get("function"), "__module__", None) or "pydantic"
        if "return_schema" not in schema and not module.startswith("pydantic"):
            return {}  # the application's serializer may return anything
        return super().ser_schema(schema)

    def handle_invalid_for_json_schema(self, schema: Any, error_info: str) -> dict[str, Any]:  # noqa: ARG002
        return {}


class _Complete(_Received):
    """Requires each field that is written, whether it has a default or not."""

    def field_is_present(self, field: Any) -> bool:
        return super().field_is_present(field) and not field.get("serialization_exclude")

    def field_is_required(self, field: Any, total: bool) -> bool:
        if field["type"] == "typed-dict-field":
            return super().field_is_required(field, total)
        return self.mode == "validation" or field.get("serialization_exclude_if") is None

    def computed_field_schema(self, schema: Any) -> dict[str, Any]:
        if not self.has_codec:
            raise PydanticOmit
        return super().computed_field_schema(schema)


def model_schema(
    cls: type, mode: str, reference_prefix: str, *, has_codec: bool
) -> tuple[dict[str, Any], dict[str, Any]]:
    """Return the model's schema, and the definitions of the classes in it by name."""
    base = _Received if mode == "received" else _Complete
    schema = TypeAdapter(cls).json_schema(
        ref_template=reference_prefix + "{model}",
        schema_generator=type(base.__name__, (base,), {"has_codec": has_codec}),
        mode="serialization" if mode == "sent" else "validation",
    )
    converted = _as_draft_7(schema)
    return converted, converted.pop("$defs", {})


def _with_format(schema: dict[str, Any], name: str) -> dict[str, Any]:
    return schema | {"format": name} if "format" in schema else schema


def _as_draft_7(schema: Any) -> Any:
    if not isinstance(schema, dict):
        return schema
    converted = {keyword: value for keyword, value in schema.items() if keyword not in _DROPPED}
    for pattern, values in converted.pop("patternProperties", {}).items():  # the keys of a dict
        keys = converted.get("propertyNames", {}) | {"pattern": pattern}
        converted |= {"propertyNames": keys, "additionalProperties": values}
    for keyword, value in converted.items():
        if keyword in _NAMED_SCHEMAS:
            converted[keyword] = {name: _as_draft_7(part) for name, part in value.items()}
        elif keyword in _SCHEMA_LISTS:
            converted[keyword] = [_as_draft_7(part) for part in value]
        elif keyword in _SINGLE_SCHEMAS:
            converted[keyword] = _as_draft_7(value)
    if "oneOf" in converted:  # the members of a union with a discriminator function may overlap
        converted["anyOf"] = converted.pop("oneOf")
    if "prefixItems" in converted:
        converted["items"] = converted.pop("prefixItems")
    return with_portable_pattern(converted)
