"""Load named queries and numbered migrations from each store's `.sql` files."""

import re
from collections.abc import Mapping
from dataclasses import dataclass
from functools import lru_cache
from importlib.resources import files

_DEFAULT = "postroom_"
_PREFIX = re.compile(r"[a-z_][a-z0-9_]*")
_NAME = re.compile(r"^-- name: (\S+)$", re.MULTILINE)


@dataclass(frozen=True, slots=True, kw_only=True)
class Migration:
    """One numbered schema migration."""

    version: int
    name: str
    sql: str


def check_prefix(prefix: str) -> str:
    """Return the table prefix; raise ValueError unless it is safe to use unquoted in SQL."""
    if not _PREFIX.fullmatch(prefix):
        raise ValueError(f"table prefix {prefix!r} must match {_PREFIX.pattern}")
    return prefix


def load_queries(package: str, prefix: str) -> Mapping[str, str]:
    """Return a store's queries by name, for tables with this prefix.

    They come from the package's `queries.sql` and from the shared one next to this module.
    """
    return {**_queries("postroom.stores.sql", prefix), **_queries(package, prefix)}


@lru_cache(maxsize=32)
def _queries(package: str, prefix: str) -> Mapping[str, str]:
    text = files(package).joinpath("queries.sql").read_text("utf-8")
    _, *parts = _NAME.split(text.replace(_DEFAULT, check_prefix(prefix)))
    return {
        name: body.strip().removesuffix(";")
        for name, body in zip(parts[::2], parts[1::2], strict=True)
    }


@lru_cache(maxsize=32)
def load_migrations(package: str, prefix: str) -> tuple[Migration, ...]:
    """Return a package's migrations in order, for tables with this prefix."""
    found = sorted(
        (entry.name, entry.read_text("utf-8"))
        for entry in files(package).joinpath("migrations").iterdir()
        if entry.name.endswith(".sql")
    )
    return tuple(
        Migration(
            version=int(name.partition("_")[0]),
            name=name.removesuffix(".sql"),
            sql=text.replace(_DEFAULT, check_prefix(prefix)),
        )
        for name, text in found
    )
