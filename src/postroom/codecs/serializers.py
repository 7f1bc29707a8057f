"""Encode and decode JSON with msgspec, or with pydantic for pydantic classes."""

import math
from collections.abc import Callable, Iterable, Iterator, Mapping
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from functools import cache, lru_cache, partial
from pathlib import PurePath
from types import NoneType
from typing import Any, Self, get_origin

import msgspec

from postroom.message import Codec, is_protobuf, message_type

_MICROSECOND = timedelta(microseconds=1)
_COPIERS: dict[type, Callable[[Any, Any], object]] = {
    str: lambda cls, value: cls(str.__str__(value)),
    int: lambda cls, value: cls(int.__int__(value)),
    float: lambda cls, value: cls(float.__float__(value)),
    bytes: lambda cls, value: cls(value),
    Decimal: lambda cls, value: cls(value),
    datetime: lambda cls, value: cls.combine(datetime.date(value), datetime.timetz(value)),
    date: lambda cls, value: cls(value.year, value.month, value.day),
    time: lambda cls, value: cls.fromisoformat(time.isoformat(value)),
    timedelta: lambda cls, value: cls(microseconds=timedelta.__floordiv__(value, _MICROSECOND)),
}
"""The types whose subclasses msgspec rejects, each with a function that copies into a class."""
_JSON_CLASSES = (str, int, float, list, dict, NoneType)


class JsonNumber(float):
    """A JSON number with a fraction or an exponent, which prints and encodes as it was written."""

    text: str

    @classmethod
    def parse(cls, text: str) -> Self:
        """Raises ValueError for a number beyond the range of a float."""
        number = cls(text)
        if math.isinf(number) and not text.endswith("Infinity"):
            raise ValueError("the number is out of range")
        number.text = text
        return number

    def __repr__(self) -> str:
        """Return every digit, so that `Decimal(str(number))` is exact."""
        return self.text


def to_json(value: object) -> bytes:
    """Return the value as JSON; raises one of `JSON_ERRORS` on failure."""
    cls: Any = type(value)
    return writer(cls)(value)


def to_library_json(value: object) -> bytes:
    """Return JSON in which a pydantic model has its computed fields, as pydantic writes it."""
    return msgspec.json.encode(value, enc_hook=_write_library_part)


def protobuf_as_data(message: Any) -> object:
    """Return a Protobuf message as dicts, lists and simple values."""
    from google.protobuf.json_format import MessageToDict

    return MessageToDict(message, preserving_proto_field_name=True)


def to_readable_json(
    value: object, write_protobuf: Callable[[Any], object] = protobuf_as_data
) -> bytes:
    """Return JSON of any event, also of a class that only its codec knows."""

    def write_part(part: Any) -> object:
        if is_protobuf(type(part)):
            return write_protobuf(part)
        try:
            return _write_library_part(part)
        except TypeError:
            return getattr(part, "__dict__", None) or str(part)

    return msgspec.json.encode(value, enc_hook=write_part)


def _write_library_part(value: object) -> object:
    cls: Any = type(value)
    if not is_model(cls):
        return _write_part(value)
    from postroom.codecs import pydantic_models

    return msgspec.Raw(pydantic_models.write_for_others(value))


def from_data(data: object, cls: Any) -> object:
    """Convert plain data, which may hold bytes and times, to the class. Raises like `reader`."""
    if is_model(cls):
        from postroom.codecs import pydantic_models

        return pydantic_models.from_data(data, cls)

    def read_custom(kind: Any, value: object) -> object:
        return from_data(value, kind) if is_model(kind) else read_part(kind, value)

    return msgspec.convert(data, cls, dec_hook=read_custom, str_keys=True)


@cache
def codec_of(cls: Any) -> Codec | None:
    """Return the codec of a class; None for Postroom's JSON."""
    is_class = isinstance(get_origin(cls) or cls, type) and hasattr(cls, "__dict__")
    declared = message_type(cls) if is_class else None
    if declared is not None and declared.codec is None and is_protobuf(cls):
        from postroom.codecs.protobuf import protobuf_codec

        return protobuf_codec(cls)
    return None if declared is None else declared.codec


@cache
def writer(cls: Any) -> Callable[[object], bytes]:
    """Return a JSON encoder for the class; it raises one of `JSON_ERRORS` on failure."""
    if is_model(cls):
        from postroom.codecs import pydantic_models

        return pydantic_models.write
    return _encoder.encode


@cache
def reader(cls: Any, *, strict: bool = True) -> Callable[[bytes], object]:
    """Return a JSON decoder for the class; it raises one of `JSON_ERRORS`, with the path."""
    if is_model(cls):
        from postroom.codecs import pydantic_models

        return pydantic_models.reader(cls)
    return msgspec.json.Decoder(cls, dec_hook=read_part, strict=strict).decode


def unsupported_class(annotation: Any, *, skip_optional: bool = False) -> type | None:
    """Return a class in the annotation that `reader` cannot produce, if there is one.

    Raises one of `JSON_ERRORS` if msgspec refuses the annotation itself.
    """
    reader(annotation)
    for kind in nested_kinds(msgspec.inspect.type_info(annotation), skip_optional=skip_optional):
        if isinstance(kind, msgspec.inspect.CustomType) and not _is_readable(kind.cls):
            return kind.cls
    return None


def models_in(annotation: Any) -> list[Any]:
    """Return the outermost pydantic classes in a type that `reader` accepts."""
    kinds = nested_kinds(msgspec.inspect.type_info(annotation))
    return list(filter(is_model, (getattr(kind, "cls", None) for kind in kinds)))


@cache
def has_own_parser(cls: Any) -> bool:
    """Return whether pydantic or `read_part` reads a part of the class, instead of msgspec."""
    return is_model(cls) or any(
        isinstance(kind, msgspec.inspect.CustomType)
        for kind in nested_kinds(msgspec.inspect.type_info(cls))
    )


def _is_readable(cls: Any) -> bool:
    if builtin_base(cls) is not None or is_model(cls) or issubclass(cls, PurePath):
        return True
    try:
        return any(issubclass(json_class, cls) for json_class in _JSON_CLASSES)
    except TypeError:  # a protocol that cannot be checked
        return False


def _is_optional(item: object) -> bool:
    if isinstance(item, msgspec.inspect.Field):
        return not item.required
    return isinstance(item, msgspec.inspect.UnionType) and item.includes_none


def nested_kinds(
    kind: msgspec.inspect.Type, *, skip_optional: bool = False
) -> Iterator[msgspec.inspect.Type]:
    """Yield this type and all its nested types, each once."""
    waiting: list[object] = [kind]
    seen: set[int] = set()
    while waiting:
        item = waiting.pop()
        if id(item) in seen or (skip_optional and _is_optional(item)):
            continue
        seen.add(id(item))
        if isinstance(item, tuple | list):
            waiting.extend(item)
        elif isinstance(item, msgspec.inspect.Type):
            yield item
            waiting.extend(getattr(item, name) for name in item.__struct_fields__)
        elif isinstance(item, msgspec.inspect.Field):
            waiting.append(item.type)


def field_names(cls: type) -> Iterable[str]:
    """Return the names of the fields of a struct, dataclass, pydantic model or attrs class."""
    for listed in ("__struct_fields__", "__dataclass_fields__", "__pydantic_fields__"):
        if hasattr(cls, listed):
            names: Iterable[str] = getattr(cls, listed)
            return names
    return [each.name for each in getattr(cls, "__attrs_attrs__", ())]


def objects_in(value: object) -> Iterator[object]:
    """Yield the value and each part of it once, except text, numbers and None. It is quick."""
    found = [] if type(value) in _SCALARS else [value]
    seen: set[int] = set()
    for part in found:
        if id(part) not in seen:
            seen.add(id(part))
            yield part
            cls: Any = type(part)
            children = _children_of(cls)(part)
            found += [child for child in children if type(child) not in _SCALARS]


_SCALARS = frozenset({str, int, float, bool, type(None)})


@lru_cache(maxsize=1024)
def _children_of(cls: Any) -> Callable[[Any], Iterable[object]]:
    if issubclass(cls, Mapping):
        return lambda value: (*value.keys(), *value.values())
    if issubclass(cls, list | tuple | set | frozenset):
        return iter
    names = tuple(field_names(cls))
    return lambda value: [getattr(value, name, None) for name in names]


def field_value(event: Any, path: str) -> Any:
    """Return the field at a dotted path. Raises AttributeError or KeyError.

    Of a Protobuf message, an unset optional field is None, and an enum is its name.
    """
    if "." in path and not (isinstance(event, dict) and path in event):
        name, _, rest = path.partition(".")
        parent = field_value(event, name)
        return None if parent is None else field_value(parent, rest)
    if isinstance(event, dict):
        return event[path]
    value = getattr(event, path)
    cls: Any = type(event)
    if codec_of(cls) is None or not is_protobuf(cls):
        return value
    field = event.DESCRIPTOR.fields_by_name[path]
    if field.has_presence and not event.HasField(path):
        return None
    if field.enum_type is not None and isinstance(value, int):
        return getattr(field.enum_type.values_by_number.get(value), "name", value)
    return value


def wire_name(cls: Any, name: str) -> str:
    """Return the name that a field has in JSON."""
    if is_model(cls):
        alias = getattr(cls.__pydantic_fields__.get(name), "validation_alias", None)
        return alias if isinstance(alias, str) else name
    fields = getattr(msgspec.inspect.type_info(cls), "fields", ())
    return next((field.encode_name for field in fields if field.name == name), name)


def has_default_value(event: object, name: str) -> bool:
    """Return whether the field equals its default, or gets its default from a factory."""
    cls: Any = type(event)
    field = optional_fields(cls).get(name)
    if field is None:
        return False
    return callable(field.default_factory) or field.default == getattr(event, name)


@cache
def optional_fields(cls: Any) -> dict[str, Any]:
    """Return the descriptions of the fields that have a default, by name."""
    if is_model(cls):
        described = cls.__pydantic_fields__.items()
        return {name: field for name, field in described if not field.is_required()}
    fields = getattr(msgspec.inspect.type_info(cls), "fields", ())
    return {field.name: field for field in fields if not field.required}


def plain(value: object) -> object:
    """Return the value as dicts, lists and simple values, for a comparison by content."""
    return msgspec.to_builtins(value, enc_hook=_plain_part)


def _plain_part(value: object) -> object:
    if isinstance(value, PurePath):
        return str(value)
    base = builtin_base(type(value))
    return vars(value) if base is None else _COPIERS[base](base, value)


def builtin_base(cls: type) -> type | None:
    """Return the simple type, such as `str`, as which a subclass of it is written."""
    return next((base for base in getattr(cls, "__mro__", ()) if base in _COPIERS), None)


@cache
def is_model(cls: Any) -> bool:
    """Return whether the class is a pydantic model or pydantic dataclass."""
    return hasattr(cls, "__pydantic_validator__")


def _write_part(value: object) -> object:
    """Encode a subclass of a built-in type, a path, or a pydantic model in another type."""
    if isinstance(value, JsonNumber):
        return msgspec.Raw(value.text)
    cls: Any = type(value)
    if (base := builtin_base(cls)) is not None:
        return _COPIERS[base](base, value)
    if isinstance(value, PurePath) or _is_lazy_text(cls):
        return str(value)
    if not is_model(cls):
        raise TypeError(f"Encoding objects of type {cls.__qualname__} is unsupported")
    return msgspec.Raw(to_json(value))


def lenient_writers(
    needs_defaults: Callable[[object], bool],
) -> Iterator[Callable[[object], bytes]]:
    """Yield encoders for a pydantic model that cannot read its own JSON.

    Its default may not fit its field, as in `price: Decimal = 0`, or its aliases are for output.
    """

    def write_part(value: object, **options: bool) -> object:
        cls: Any = type(value)
        if not is_model(cls):
            return _write_part(value)
        from postroom.codecs import pydantic_models

        if options["exclude_unset"] and needs_defaults(value):
            raise ValueError("a generated default must be stored")
        return msgspec.Raw(pydantic_models.write(value, **options))

    for by_alias, exclude_unset in ((False, False), (True, True), (False, True)):
        hook = partial(write_part, by_alias=by_alias, exclude_unset=exclude_unset)
        yield msgspec.json.Encoder(enc_hook=hook).encode


def _is_lazy_text(cls: type) -> bool:
    """Django's `gettext_lazy` returns such an object, which equals its text."""
    names = ((base.__module__, base.__name__) for base in cls.__mro__)
    return ("django.utils.functional", "Promise") in names


def read_part(cls: Any, value: object) -> object:
    """Decode what `_write_part` encodes; return other values unchanged."""
    if (base := builtin_base(cls)) is not None:
        return _COPIERS[base](cls, msgspec.convert(value, base))
    if PurePath in getattr(cls, "__mro__", ()):
        return cls(msgspec.convert(value, str))
    return reader(cls)(_encoder.encode(value)) if is_model(cls) else value


_encoder = msgspec.json.Encoder(enc_hook=_write_part)
