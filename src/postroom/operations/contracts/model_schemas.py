"""Adapt pydantic's schemas to the JSON that Postroom writes, and to draft 7."""

from typing import Any

from pydantic import TypeAdapter
from pydantic.json_schema import GenerateJsonSchema
from pydantic_core import PydanticOmit

_NAMED_SCHEMAS = ("properties", "patternProperties", "$defs")
_SCHEMA_LISTS = ("anyOf", "oneOf", "allOf", "prefixItems")
_SINGLE_SCHEMAS = ("items", "additionalProperties", "propertyNames", "not")
_DROPPED = ("default", "discriminator", "title", "contentSchema")
"""A default may be a secret or the current time. AsyncAPI has a `discriminator` of its own."""
_BOUNDS = {"ge": "minimum", "gt": "exclusiveMinimum", "le": "maximum", "lt": "exclusiveMaximum"}


class _Received(GenerateJsonSchema):
    def emit_warning(self, kind: Any, detail: str) -> None:
        """Stay silent: the warnings are about defaults and discriminators, which are dropped."""

    def decimal_schema(self, schema: Any) -> dict[str, Any]:
        bounds = {
            keyword: float(schema[name]) for name, keyword in _BOUNDS.items() if name in schema
        }
        return {"type": "string", "format": "decimal", **bounds}

    def datetime_schema(self, schema: Any) -> dict[str, Any]:
        result = super().datetime_schema(schema)
        is_naive = schema.get("tz_constraint") == "naive"
        return _with_format(result, "iso-date-time") if is_naive else result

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


class _WithoutComputed(_Complete):
    def computed_field_schema(self, schema: Any) -> dict[str, Any]:  # noqa: ARG002
        raise PydanticOmit


def model_schema(
    cls: type, mode: str, reference_prefix: str, *, has_computed_fields: bool
) -> tuple[dict[str, Any], dict[str, Any]]:
    """Return the model's schema, and the definitions of the classes in it by name."""
    writing = _Complete if has_computed_fields else _WithoutComputed
    schema = TypeAdapter(cls).json_schema(
        ref_template=reference_prefix + "{model}",
        schema_generator=_Received if mode == "received" else writing,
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
    return converted
