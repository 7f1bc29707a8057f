"""Generate a few values of a schema that together hold the edge values of all its fields."""

import heapq
from collections import Counter
from collections.abc import Callable, Iterator
from functools import partial
from itertools import count, islice
from typing import Any, NamedTuple

from postroom.operations.contracts.edge_values import edge_values
from postroom.operations.contracts.schemas import SCHEMAS, Schema

ErrorOf = Callable[[Any], str | None]
"""Returns why the class refuses a value in some place of an otherwise valid event, or None."""

ABSENT = object()
_MAX_TRIES = 3000
_UNBOUNDED_ITEMS = 12
_MAX_ITEMS = 200
_ANNOTATIONS = frozenset({"description", "examples"})


class _Place(NamedTuple):
    """A position in an event."""

    schema: Schema
    name: str
    references: tuple[str, ...] = ()
    """The classes around it, which limit the depth of a recursive one."""

    def inner(self, schema: object, name: str | None = None) -> _Place:
        return _Place(
            schema if isinstance(schema, dict) else {}, name or self.name, self.references
        )


class Examples:
    """The example `values` of a schema, the most usual one first."""

    def __init__(
        self,
        root: Schema,
        definitions: dict[str, Schema],
        name: str,
        error_of: ErrorOf,
        spend: Callable[[int], None] = lambda _: None,
    ) -> None:
        """Generate them; there are none if `error_of` refuses all that were tried.

        `spend` is told of the work, and may raise to end it.
        """
        self._spend = spend
        self._definitions = definitions
        self._has_value: dict[tuple[str, str], bool] = {}
        """By field and type: whether the class has accepted a value."""
        self.restricted: dict[str, None] = {}
        """The fields of which a validator has refused an enum member, or any free text."""
        self.values = self._variants(_Place(root, name), ABSENT, error_of)
        refused = (name for (name, _), has_value in self._has_value.items() if not has_value)
        self.refused = list(dict.fromkeys(refused))
        """The fields with a type for which the class accepted no value."""

    def _branches(self, place: _Place) -> list[_Place]:
        """Return the members of a union, with null last, or else the place's own type."""
        self._spend(1)
        schema, name, references = place
        if "$ref" in schema:
            key = schema["$ref"].removeprefix(SCHEMAS)
            if references.count(key) >= (2 if len(references) <= 2 else 1):  # noqa: PLR2004
                return []
            target = self._definitions.get(key, {})
            return self._branches(_Place(target, name, (*references, key)))
        members = schema.get("anyOf") or schema.get("allOf")
        if members is None:
            return [place]
        shared = {key: value for key, value in schema.items() if key not in {"anyOf", "allOf"}}
        ordered = sorted(members, key=lambda member: member.get("type") == "null")
        return [
            branch for member in ordered for branch in self._branches(place.inner(shared | member))
        ]

    def _usual(self, place: _Place) -> Any:
        """Return a value that fits the schema; ABSENT where a recursion ends."""
        for branch in self._branches(place):
            schema = branch.schema
            if not _is_container(schema):
                return edge_values(schema, branch.name)[0][0]
            size = schema.get("minItems") or schema.get("minProperties") or 1
            return self._filled(branch, size)
        return ABSENT

    def _filled(self, place: _Place, size: int) -> Any:
        """Return a container of usual values; `size` applies unless its fields are fixed."""
        parts = _fixed_parts(place)
        if parts is None:
            self._spend(size)
            names = [f"{place.name}{number or ''}" for number in range(size)]
            items = [_item(place)._replace(name=name) for name in names]
            keys = [self._usual(_key(place)._replace(name=name)) for name in names]
            parts = dict(zip(range(size) if _is_array(place) else keys, items, strict=True))
        values = {step: self._usual(part) for step, part in parts.items()}
        present = {step: value for step, value in values.items() if value is not ABSENT}
        return list(present.values()) if _is_array(place) else present

    def _variants(self, place: _Place, valid: object, error_of: ErrorOf) -> list[Any]:
        """Return the accepted values for the place, starting with `valid` unless that is ABSENT."""
        variants = [] if valid is ABSENT else [valid]
        branches = self._branches(place)
        for branch in branches:
            if not _is_container(branch.schema):
                choices = edge_values(branch.schema, branch.name)
                accepted = [value for group in choices for value in _first(group, error_of)]
            else:
                is_known = len(branches) == 1 and valid is not ABSENT
                start = valid if is_known else self._repaired(branch, error_of, self._usual(branch))
                accepted = [] if start is ABSENT else self._containers(branch, start, error_of)
            if branch.schema.get("type") != "null":
                field = branch.name, repr(branch.schema)
                self._has_value[field] = bool(accepted) or self._has_value.get(field, False)
            is_free_text = _without_annotations(branch.schema) == {"type": "string"}
            if accepted and is_free_text and error_of(branch.name) and error_of("x" * 16):
                self.restricted[branch.name] = None
            variants += accepted
        return list({repr(value): value for value in variants}.values())

    def _containers(self, place: _Place, start: Any, error_of: ErrorOf) -> list[Any]:
        parts = _fixed_parts(place)
        if parts is None:
            return self._collections(place, start, error_of)
        columns = {}
        conditional: list[Any] = []
        siblings = Counter[str]()
        for step, part in parts.items():
            valid = start[step] if step in _steps(start) else ABSENT
            error_of_part = partial(_error_with, error_of, start, step)
            variants = self._variants(part, valid, error_of_part)
            if isinstance(step, str) and step not in place.schema.get("required", ()):
                variants += _first((ABSENT,), error_of_part)
            conditional += self._conditional(place, start, step, variants, error_of)
            # Fields of one type are shifted, so that each is once above and once below the next.
            kind = str((part.schema.get("type"), part.schema.get("format")))
            shift = siblings[kind] % max(len(variants), 1)
            siblings[kind] += 1
            columns[step] = [*variants[shift:], *variants[:shift]][::-1]
        return [start, *_combined(start, columns, error_of), *conditional]

    def _conditional(
        self, place: _Place, start: Any, step: object, covered: list[Any], error_of: ErrorOf
    ) -> Iterator[Any]:
        """Yield the values of a field that are valid only if other fields change with it."""
        schema = place.schema
        if step not in schema.get("properties", ()):
            return
        for branch in self._branches(place.inner(schema["properties"][step], str(step))):
            is_closed = "enum" in branch.schema or branch.schema.get("type") in {"null", "boolean"}
            if is_closed:
                members = [group[0] for group in edge_values(branch.schema, branch.name)]
                wanted = [{"const": member} for member in members if member not in covered]
            else:
                wanted = (
                    []
                    if self._has_value.get((branch.name, repr(branch.schema)))
                    else [branch.schema]
                )
            for fixed in wanted:
                narrowed = place.inner(
                    schema | {"properties": schema["properties"] | {step: fixed}}
                )
                first = _with(start, step, self._usual(branch.inner(fixed)))
                row = self._repaired(narrowed, error_of, first)
                if row is not ABSENT:
                    error_of_part = partial(_error_with, error_of, row, step)
                    values = self._variants(branch.inner(fixed), row[step], error_of_part)
                    yield from (_with(row, step, value) for value in values)
                    self._has_value[branch.name, repr(branch.schema)] = True
                elif "enum" in branch.schema:
                    self.restricted[branch.name] = None

    def _collections(self, place: _Place, start: Any, error_of: ErrorOf) -> list[Any]:
        """Return lists or maps: an empty one, a long one, and some with each variant of an item."""
        step = next(iter(_steps(start)), 0 if _is_array(place) else self._usual(_key(place)))
        valid = start[step] if start else ABSENT
        items = self._variants(_item(place), valid, partial(_error_with, error_of, start, step))
        separate = [_with(start, step, item) for item in items]
        most = place.schema.get("maxItems") or place.schema.get("maxProperties") or _UNBOUNDED_ITEMS
        sizes = (min(most, _MAX_ITEMS), 5, 3, 2)
        long = [self._filled(place, size) for size in sizes]
        if _is_array(place):
            long[1:1] = [items[:1] * sizes[0]]
            separate = _first((items,), error_of) or separate
        elif items:
            keys = self._variants(_key(place), ABSENT, lambda key: error_of({key: items[0]}))
            separate += [{key: items[0]} for key in keys]
        empty = _first((type(start)(),), error_of)
        return [start, *separate, *empty, *_first(tuple(long), error_of)]

    def _repaired(self, place: _Place, error_of: ErrorOf, first: object) -> Any:
        """Change one value at a time until the validators accept it; ABSENT if they never do."""
        order = count()
        waiting = [(0, next(order), iter([first]))]
        errors: set[str] = set()
        tries = 0
        while waiting and tries < _MAX_TRIES:
            for candidate in heapq.heappop(waiting)[2]:
                tries += 1
                error = error_of(candidate)
                if error is None:
                    return candidate
                # A new error means that an earlier rule has passed; a shorter one, fewer faults.
                if error not in errors:
                    errors.add(error)
                    changes = self._changes(place, candidate)
                    heapq.heappush(waiting, (len(error), next(order), changes))
        return ABSENT

    def _changes(self, place: _Place, value: Any) -> Iterator[Any]:
        """Yield the value with one of its simple values replaced."""
        for branch in self._branches(place):
            if not _is_container(branch.schema):
                groups = edge_values(branch.schema, branch.name)
                yield from (choice for group in groups for choice in group)
                continue
            yield self._usual(branch)
            if not isinstance(value, list if _is_array(branch) else dict):
                continue
            parts = _fixed_parts(branch)
            for step in _steps(value):
                part = _item(branch) if parts is None else parts.get(step)
                changes = () if part is None else self._changes(part, value[step])
                yield from (_with(value, step, change) for change in changes)
            if parts is None and isinstance(value, dict):
                keys = self._changes(_key(branch), None)
                yield from ({key: item} for key in keys for item in value.values())
            if parts is None:
                yield type(value)()


def _without_annotations(schema: Schema) -> Schema:
    return {keyword: value for keyword, value in schema.items() if keyword not in _ANNOTATIONS}


def _is_container(schema: Schema) -> bool:
    return schema.get("type") in ("object", "array") and "enum" not in schema


def _is_array(place: _Place) -> bool:
    return bool(place.schema["type"] == "array")


def _fixed_parts(place: _Place) -> dict[Any, _Place] | None:
    """Return the fields of a class or the positions of a tuple; None for a list or a map."""
    schema = place.schema
    if "properties" in schema:
        return {name: place.inner(part, name) for name, part in schema["properties"].items()}
    if isinstance(schema.get("items"), list) or schema.get("maxItems") == 0:
        positions = enumerate(schema.get("items") or ())
        return {index: place.inner(part, f"{place.name}{index}") for index, part in positions}
    return None


def _item(place: _Place) -> _Place:
    schema = place.schema
    by_pattern = next(iter(schema.get("patternProperties", {}).values()), None)
    return place.inner(schema.get("items") or by_pattern or schema.get("additionalProperties"))


def _key(place: _Place) -> _Place:
    schema = {"type": "string"} | place.schema.get("propertyNames", {})
    for pattern in place.schema.get("patternProperties", ()):
        schema["pattern"] = pattern
    return place.inner(schema)


def _steps(container: Any) -> list[Any]:
    return list(container if isinstance(container, dict) else range(len(container)))


def _with(container: Any, step: Any, value: object) -> Any:
    if isinstance(container, list):
        return [*container[:step], value, *container[step + 1 :]]
    return {name: item for name, item in (container | {step: value}).items() if item is not ABSENT}


def _error_with(error_of: ErrorOf, container: Any, step: object, value: object) -> str | None:
    return error_of(_with(container, step, value))


def _first(choices: tuple[object, ...], error_of: ErrorOf) -> list[Any]:
    return list(islice((value for value in choices if error_of(value) is None), 1))


def _combined(start: Any, columns: dict[Any, list[Any]], error_of: ErrorOf) -> Iterator[Any]:
    """Yield few containers that hold all values of the columns, each accepted within `start`."""
    while any(columns.values()):
        row = start
        for step, values in columns.items():
            # The first change is known to be accepted, so each row takes at least one value.
            if values and (row is start or _error_with(error_of, row, step, values[-1]) is None):
                row = _with(row, step, values.pop())
        yield row
