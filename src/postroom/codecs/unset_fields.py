"""Record which fields of pydantic models were not set; their JSON has all of them."""

from collections import deque
from collections.abc import Iterable, Iterator, Mapping
from typing import Any

from postroom.codecs.serializers import field_names


def unset_fields(values: Mapping[str, object]) -> dict[str, list[str]]:
    """Return the names by the path of their model; a path has no values, which may be sensitive."""
    by_path = {
        path: [name for name in type(model).model_fields if name not in model.model_fields_set]
        for path, model in _models(values.items(), "")
    }
    return {path: names for path, names in by_path.items() if names}


def has_generated_default(value: object) -> bool:
    """Return whether an unset field has a factory, which may give another value in the worker."""
    return any(
        field.default_factory not in (None, list, dict, set) and name not in model.model_fields_set
        for _, model in _models([("", value)], "")
        for name, field in type(model).model_fields.items()
    )


def mark_unset(values: Mapping[str, object], by_path: Mapping[str, Iterable[str]]) -> None:
    """Apply a result of `unset_fields` to the decoded values."""
    for path, model in _models(values.items(), ""):
        model.model_fields_set.difference_update(by_path.get(path, ()))


def _models(parts: Iterable[tuple[object, object]], parent: str) -> Iterator[tuple[str, Any]]:
    for step, value in parts:
        path = f"{parent}/{step}"
        if isinstance(value, Mapping):
            yield from _models(enumerate(value[key] for key in sorted(value, key=str)), path)
        elif isinstance(value, set | frozenset):
            yield from _models(enumerate(sorted(value, key=repr)), path)
        elif isinstance(value, list | tuple | deque):
            yield from _models(enumerate(value), path)
        else:
            if getattr(value, "__pydantic_fields_set__", None) is not None:
                yield path, value
            fields = [(name, getattr(value, name, None)) for name in field_names(type(value))]
            yield from _models(fields, path)
