"""Describe a class's JSON as JSON Schema draft 7, the dialect of AsyncAPI.

msgspec's own schemas lack the formats of times and the types of keys, and fail on a path or a
pydantic model, so these are built from its description of the class.
"""

import inspect
import re
from enum import Flag
from pathlib import PurePath
from typing import Any, Literal

import msgspec
from msgspec import inspect as types

from postroom.codecs.serializers import builtin_base, codec_of, is_model
from postroom.operations.contracts.keywords import flag_schema, with_portable_pattern

Schema = dict[str, Any]
Mode = Literal["sent", "received", "complete"]
"""What the class writes, what it reads, and what it reads without using a default."""
SCHEMAS = "#/components/schemas/"

_INTEGER_KEY = {"type": "string", "pattern": "^-?[0-9]+$"}
_BASE64 = {"type": "string", "contentEncoding": "base64"}
# The standard formats `time` and `duration` forbid a missing zone and a fraction.
_SIMPLE: dict[type, Schema] = {
    types.NoneType: {"type": "null"},
    types.BoolType: {"type": "boolean"},
    types.IntType: {"type": "integer"},
    types.FloatType: {"type": "number"},
    types.StrType: {"type": "string"},
    types.DateTimeType: {"type": "string", "format": "date-time"},
    types.DateType: {"type": "string", "format": "date"},
    types.TimeType: {"type": "string", "format": "iso-time"},
    types.TimeDeltaType: {"type": "string", "format": "iso-duration"},
    types.UUIDType: {"type": "string", "format": "uuid"},
    types.DecimalType: {"type": "string", "format": "decimal"},
}
_BOUNDS = {
    "ge": "minimum",
    "gt": "exclusiveMinimum",
    "le": "maximum",
    "lt": "exclusiveMaximum",
    "multiple_of": "multipleOf",
}
_CLASSES = (types.DataclassType, types.StructType, types.TypedDictType, types.NamedTupleType)


def identifier(text: str) -> str:
    """Return the text with only the characters that AsyncAPI allows in a key."""
    return re.sub(r"[^A-Za-z0-9._-]", "_", text)


def unused(key: str, taken: dict[str, Any]) -> str:
    """Return the key, with a number if it is taken."""
    numbered = (f"{key}-{number}" for number in range(2, len(taken) + 2))
    return next(candidate for candidate in (key, *numbered) if candidate not in taken)


class ClassSchema:
    """The schema of one event class, and the `definitions` to which it refers."""

    def __init__(self, cls: Any, mode: Mode, prefix: str = "event") -> None:
        """The keys of the definitions start with `prefix`, because classes may share a name."""
        self.definitions: dict[str, Schema] = {}
        self._mode: Mode = mode
        self._prefix = prefix
        self._has_codec = codec_of(cls) is not None
        self._keys: dict[object, str] = {}
        self.root = self._custom(cls) if is_model(cls) else self._of(types.type_info(cls))

    def _of(self, kind: types.Type) -> Schema:  # noqa: C901, PLR0911 - one case for each type
        match kind:
            case types.Metadata():
                return self._of(kind.type) | (kind.extra_json_schema or {})
            case types.UnionType():
                return {"anyOf": [self._of(member) for member in kind.types]}
            case types.EnumType() if issubclass(kind.cls, Flag):
                return flag_schema(kind.cls)
            case types.EnumType():
                return {"enum": [member.value for member in kind.cls]}
            case types.LiteralType():
                return {"enum": list(kind.values)}
            case types.BytesType() | types.ByteArrayType() | types.MemoryViewType():
                return dict(_BASE64)
            case types.TupleType():
                return _tuple([self._of(item) for item in kind.item_types], len(kind.item_types))
            case types.CollectionType():
                items = self._of(kind.item_type)
                return {"type": "array", "items": items} | _constraints(kind, "Items")
            case types.CustomType():
                return self._custom(kind.cls)
        if isinstance(kind, _CLASSES):
            return self._reference(kind)
        if hasattr(kind, "value_type"):
            return self._mapping(kind)
        schema = _SIMPLE.get(type(kind), {}) | _constraints(kind, "Length")
        # Only a class with a codec can send a time without a zone.
        if (
            isinstance(kind, types.DateTimeType)
            and not kind.tz
            and (self._has_codec or kind.tz is False)
        ):
            schema["format"] = "iso-date-time"
        return with_portable_pattern(schema)

    def _mapping(self, kind: Any) -> Schema:
        schema = {"type": "object", "additionalProperties": self._of(kind.value_type)}
        keys = self._of(kind.key_type)
        if "enum" in keys:
            schema["propertyNames"] = {"enum": list(map(str, keys["enum"]))}
        elif keys.get("type") == "integer":
            schema["propertyNames"] = _INTEGER_KEY
        elif keys.get("type") == "string" and len(keys) > 1:
            schema["propertyNames"] = keys
        return schema | _constraints(kind, "Properties")

    def _reference(self, kind: Any) -> Schema:
        if kind.cls not in self._keys:
            key = self._keys[kind.cls] = self._new_key(kind.cls)
            self.definitions[key] = _description(kind.cls) | self._class(kind)
        return {"$ref": SCHEMAS + self._keys[kind.cls]}

    def _new_key(self, cls: Any) -> str:
        key = unused(identifier(f"{self._prefix}.{cls.__name__}"), self.definitions)
        self.definitions[key] = {}
        return key

    def _class(self, kind: Any) -> Schema:
        fields = kind.fields
        if isinstance(kind, types.DataclassType):
            fields = [field for field in fields if not field.name.startswith("_")]
        tag = {} if getattr(kind, "tag", None) is None else {kind.tag_field: {"const": kind.tag}}
        properties = tag | {field.encode_name: self._of(field.type) for field in fields}
        for attribute in getattr(kind.cls, "__attrs_attrs__", ()):
            options = getattr(attribute.validator, "options", None)  # of `validators.in_`
            if isinstance(options, list | tuple | set | frozenset) and all(
                type(each) in {str, int} for each in options
            ):
                properties[attribute.name] = {"enum": sorted(options, key=repr)}
        required = [*tag, *(field.encode_name for field in fields if self._requires(kind, field))]
        if isinstance(kind, types.NamedTupleType) or getattr(kind, "array_like", False):
            return _tuple(list(properties.values()), len(required))
        return {"type": "object", "properties": properties, "required": required}

    def _requires(self, kind: Any, field: types.Field) -> bool:
        if field.required or self._mode == "received":
            return field.required
        omits_defaults = isinstance(kind, types.StructType) and (
            kind.cls.__struct_config__.omit_defaults
        )
        if field.default_factory is not msgspec.NODEFAULT:
            return not (omits_defaults and field.default_factory in {list, dict, set})
        # Without a default, it is a TypedDict's optional key or may be UNSET.
        return not omits_defaults and field.default is not msgspec.NODEFAULT

    def _custom(self, cls: Any) -> Schema:
        if is_model(cls):
            return self._model(cls)
        base = str if PurePath in getattr(cls, "__mro__", ()) else builtin_base(cls)
        return {} if base is None else self._of(types.type_info(base))

    def _model(self, cls: Any) -> Schema:
        from postroom.operations.contracts.model_schemas import model_schema  # noqa: PLC0415

        if cls not in self._keys:
            key = self._keys[cls] = self._new_key(cls)
            schema, nested = model_schema(
                cls, self._mode, f"{SCHEMAS}{key}.", has_codec=self._has_codec
            )
            self.definitions[key] = schema
            self.definitions |= {f"{key}.{name}": part for name, part in nested.items()}
        return {"$ref": SCHEMAS + self._keys[cls]}


def _tuple(items: list[Schema], required: int) -> Schema:
    schema = {"type": "array", "minItems": required, "maxItems": len(items)}
    return schema | {"items": items} if items else schema


def _constraints(kind: types.Type, size: str) -> Schema:
    names = _BOUNDS | {"pattern": "pattern", "min_length": f"min{size}", "max_length": f"max{size}"}
    values = {keyword: getattr(kind, name, None) for name, keyword in names.items()}
    return {keyword: value for keyword, value in values.items() if value is not None}


def _description(cls: Any) -> Schema:
    text = inspect.cleandoc(cls.__doc__ or "")
    # A generated docstring is the signature, which shows the defaults.
    is_generated = text.startswith(f"{cls.__name__}(")
    return {"description": text} if text and not is_generated else {}
