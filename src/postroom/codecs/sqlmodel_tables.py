"""Rewrite a pydantic core schema so that it validates SQLModel classes with `table=True`.

pydantic leaves validation to a custom `__init__`, and that of a table class accepts anything.
"""

from collections.abc import Mapping
from functools import partial
from typing import Any

from pydantic_core import core_schema


class _Fields:
    """Receives a model's validated fields; for the model's class, pydantic reuses its validator."""

    __slots__ = (
        "__dict__",
        "__pydantic_extra__",
        "__pydantic_fields_set__",
        "__pydantic_private__",
    )


def has_table(schema: object) -> bool:
    """Return whether a table class occurs anywhere in the schema."""
    if isinstance(schema, dict):
        return _is_table(schema.get("cls")) or any(map(has_table, schema.values()))
    return isinstance(schema, list | tuple) and any(map(has_table, schema))


def validating(schema: Any) -> Any:
    """Return a copy of the schema in which tables, and the classes around them, are validated."""
    if type(schema) in {list, tuple}:
        return type(schema)(map(validating, schema))
    if type(schema) is not dict:
        return schema
    copy = {name: validating(part) for name, part in schema.items()}
    cls = copy.get("cls")
    if not has_table(_own_schema(cls)):
        return copy
    if copy["type"] == "dataclass":
        # pydantic builds a new validator only for a dataclass that it takes to be generic.
        return {"generic_origin": cls, **copy}
    return _model(copy) if copy["type"] == "model" else copy


def _own_schema(cls: Any) -> object:
    schema = getattr(cls, "__pydantic_core_schema__", None)
    # For a class with forward references, it is a mapping that resolves them on first use.
    return dict(schema) if isinstance(schema, Mapping) else None


def _is_table(cls: object) -> bool:
    return hasattr(cls, "__sqlmodel_relationships__") and hasattr(cls, "__table__")


def _model(schema: dict[str, Any]) -> object:
    cls = schema["cls"]
    if _is_table(cls):
        _allow_null_defaults(schema)
    fields = core_schema.model_schema(
        _Fields, schema["schema"], config=schema.get("config"), root_model=schema.get("root_model")
    )
    build = partial(_instance, cls)
    return core_schema.no_info_after_validator_function(build, fields, ref=schema.get("ref"))


def _allow_null_defaults(schema: dict[str, Any]) -> None:
    """Accept null for `id: int = Field(default=None)`, as an unsaved row is written."""
    while "schema" in schema:
        schema = schema["schema"]
    for field in schema.get("fields", {}).values():
        value = field["schema"]
        if "default" in value and value["default"] is None:
            value["schema"] = core_schema.nullable_schema(value["schema"])


def _instance(cls: Any, fields: Any) -> object:
    extra = getattr(fields, "__pydantic_extra__", None) or {}
    # Only `__init__` gives a row the state that a session needs.
    build = cls if _is_table(cls) else cls.model_construct
    instance = build(**extra | vars(fields))
    object.__setattr__(instance, "__pydantic_fields_set__", fields.__pydantic_fields_set__)
    return instance
