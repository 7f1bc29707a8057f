"""Load named queries and numbered migrations from each store's `.sql` files."""

import re
from collections.abc import Mapping
from dataclasses import dataclass
from functools import lru_cache
from importlib.resources import files

VERSIONS = {
    2: {"postgresql": 2, "sqlite": 1, "mysql": 1},
    3: {"postgresql": 3, "sqlite": 2, "mysql": 1},
    4: {"postgresql": 4, "sqlite": 3, "mysql": 1},
    5: {"postgresql": 5, "sqlite": 4, "mysql": 2},
    6: {"postgresql": 6, "sqlite": 5, "mysql": 3},
    7: {"postgresql": 7, "sqlite": 6, "mysql": 4},
    8: {"postgresql": 8, "sqlite": 7, "mysql": 5},
    9: {"postgresql": 9, "sqlite": 8, "mysql": 5},
    10: {"postgresql": 11, "sqlite": 10, "mysql": 7},
}
"""The last migration of each database in each version, so that one revision serves all."""
LATEST = max(VERSIONS)

_DEFAULT = "postroom_"
_PREFIX = re.compile(r"[a-z_][a-z0-9_]*")
_NAME = re.compile(r"^-- name: (\S+)$", re.MULTILINE)
_COMMENT = re.compile(r"^--.*\n", re.MULTILINE)
_FRAGMENT = re.compile(r"\{([\w-]+)\}")
_INDEX = re.compile(r"(?:--.*\n|\s)*create index (?:concurrently )?(\w+)\s")
_CONCURRENTLY = re.compile(r"^create index concurrently ", re.MULTILINE)


@dataclass(frozen=True, slots=True, kw_only=True)
class Migration:
    """One numbered schema migration."""

    version: int
    name: str
    sql: str

    @property
    def stops_older_processes(self) -> bool:
        """Whether older relays and workers must have stopped before it."""
        return self.name.partition("_")[2] == "records"

    @property
    def converts(self) -> bool:
        """Whether `stores/upgrade/` completes it; its SQL records it only in an unused database."""
        return self.name.partition("_")[2] == "convert_records"

    @property
    def index(self) -> str | None:
        """The index that it builds on an existing table; such a migration does nothing else."""
        found = _INDEX.match(self.sql)
        return found[1] if found else None

    @property
    def blocking_sql(self) -> str:
        """Its SQL in the form that runs in a transaction, for tables that are not in use."""
        return _CONCURRENTLY.sub("create index ", self.sql)


def check_prefix(prefix: str) -> str:
    """Return the table prefix; raise ValueError unless it is safe to use unquoted in SQL."""
    if not _PREFIX.fullmatch(prefix):
        raise ValueError(f"table prefix {prefix!r} must match {_PREFIX.pattern}")
    return prefix


@lru_cache(maxsize=32)
def load_queries(package: str, prefix: str, *, comments: bool = True) -> Mapping[str, str]:
    """Return a store's queries by name, for tables with this prefix.

    The package's `.sql` files add to and override the shared one next to this module. `{name}`
    in a query stands for the query of that name. Leave out `comments` if each statement is sent in
    full and read by proxies.
    """
    queries = _read("postroom.stores.sql", prefix) | _read(package, prefix)
    if not comments:
        queries = {name: _COMMENT.sub("", sql) for name, sql in queries.items()}
    fragments = queries | {"schema-version": str(load_migrations(package, prefix)[-1].version)}

    def expand(match: re.Match[str]) -> str:
        return _FRAGMENT.sub(expand, fragments[match[1]]) if match[1] in fragments else match[0]

    return {name: _FRAGMENT.sub(expand, sql) for name, sql in queries.items()}


@lru_cache(maxsize=32)
def load_migrations(package: str, prefix: str) -> tuple[Migration, ...]:
    """Return a package's migrations in order."""
    found = sorted(
        (int(entry.name.partition("_")[0]), entry.name, entry.read_text("utf-8"))
        for entry in files(package).joinpath("migrations").iterdir()
        if entry.name.endswith(".sql")
    )
    return tuple(
        Migration(
            version=version,
            name=name.removesuffix(".sql"),
            sql=text.replace(_DEFAULT, check_prefix(prefix)),
        )
        for version, name, text in found
    )


def _read(package: str, prefix: str) -> dict[str, str]:
    queries = {}
    for file in files(package).iterdir():
        if file.name.endswith(".sql"):
            text = file.read_text("utf-8").replace(_DEFAULT, check_prefix(prefix))
            _, *parts = _NAME.split(text)
            for name, body in zip(parts[::2], parts[1::2], strict=True):
                queries[name] = body.strip().removesuffix(";")
    return queries
