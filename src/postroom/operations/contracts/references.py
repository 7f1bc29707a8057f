"""Follow the references of a document, within it and to local files. No URL is fetched."""

import json
from functools import cache
from pathlib import Path
from typing import Any, cast
from urllib.parse import urljoin, urlsplit

from referencing import Registry, Resource
from referencing.exceptions import Unresolvable

from postroom.operations.contracts.files import read_data

_ABSOLUTE = "absolute:"
_SUFFIXES = (".json", ".yaml", ".yml")


class References:
    """A document and the files that it names. In their data, each `$ref` is a whole URI."""

    def __init__(self, path: Path, data: object) -> None:
        uri = path.absolute().as_uri()
        self._folder = urljoin(uri, ".")
        self.root = _with_whole_uris(data, uri)
        registry = cast("Any", Registry)(retrieve=cache(_retrieve))  # mypy misses this argument
        self._resolver = registry.with_resource(uri, Resource.opaque(self.root)).resolver()

    def target(self, reference: str) -> Any:
        """Return what one reference points to. Raises ValueError."""
        if reference.startswith(_ABSOLUTE):
            shown = reference.removeprefix(_ABSOLUTE)
            raise ValueError(
                f"{shown:.200} is not fetched; save that file, and refer to it by a relative path"
            )
        try:
            return self._resolver.lookup(reference).contents
        except (Unresolvable, ValueError, TypeError) as error:
            cause = error.__cause__ and error.__cause__.__cause__
            shown = reference.removeprefix(self._folder)
            raise ValueError(f"{shown:.200} {cause or 'does not exist'}") from error

    def follow(self, value: Any) -> Any:
        """Return the value itself, or the end of its references. Raises ValueError."""
        return self.path(value)[-1]

    def path(self, value: Any) -> list[Any]:
        """Return the value and all that its references lead through. Raises ValueError."""
        values, seen = [value], set()
        while isinstance(value, dict) and isinstance(reference := value.get("$ref"), str):
            if reference in seen:
                raise ValueError(f"{reference.removeprefix(self._folder):.200} refers to itself")
            seen.add(reference)
            values.append(value := self.target(reference))
        return values


def _retrieve(uri: str) -> Resource[Any]:
    path = Path.from_uri(uri)
    if path.suffix.lower() not in _SUFFIXES or not path.is_file():
        raise ValueError("is not an existing JSON or YAML file")
    return Resource.opaque(_with_whole_uris(read_data(path), uri))


def _with_whole_uris(data: object, base: str) -> Any:
    def with_uri(value: dict[str, Any]) -> dict[str, Any]:
        if isinstance(reference := value.get("$ref"), str):
            file, _, pointer = reference.partition("#")
            parts = urlsplit(file.replace("\\", "/"))
            is_absolute = parts.scheme or parts.netloc or parts.path.startswith("/")
            whole = f"{urljoin(base, parts.path)}#{pointer}"
            value["$ref"] = _ABSOLUTE + reference if is_absolute else whole
        return value

    return json.loads(json.dumps(data), object_hook=with_uri)
