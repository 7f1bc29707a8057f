"""The versions that can be pinned, and the steps that are the same on every database."""

from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import lru_cache
from typing import Any

from postroom.errors import OperationError, SchemaMismatch, SettingsError
from postroom.stores.sql.drift import expected_tables
from postroom.stores.sql.queries import Migration, load_migrations

VERSIONS = {
    2: {"postgresql": 2, "sqlite": 1, "mysql": 1},
    3: {"postgresql": 3, "sqlite": 2, "mysql": 1},
    4: {"postgresql": 4, "sqlite": 3, "mysql": 1},
    5: {"postgresql": 5, "sqlite": 4, "mysql": 2},
    6: {"postgresql": 6, "sqlite": 5, "mysql": 3},
    7: {"postgresql": 7, "sqlite": 6, "mysql": 4},
    8: {"postgresql": 8, "sqlite": 7, "mysql": 5},
    9: {"postgresql": 9, "sqlite": 8, "mysql": 5},
}
"""The last migration of each database in each version, so that one revision serves all."""
LATEST = max(VERSIONS)

UNSENT = (
    "messages that are unsent, unhandled or dead; deliver or discard them first, "
    "or pass force=True to delete them with the tables"
)

Fetch = Callable[[str], Sequence[Sequence[Any]]]
"""Runs one statement in the caller's transaction; returns its rows, or none for an UPDATE."""


@dataclass(frozen=True, slots=True)
class Step:
    """One statement, without a closing semicolon."""

    sql: str
    transactional: bool = True
    """False if earlier steps must be committed first, and this one must run in autocommit mode."""


@lru_cache(maxsize=128)
def table_names(prefix: str = "postroom_") -> tuple[str, ...]:
    """Return the names of all tables, which are the same on every database."""
    return tuple(expected_tables(load_migrations("postroom.stores.sqlite", prefix)))


class Tables(ABC):
    """Postroom's tables in one database or schema.

    With `fetch`, a method reads the database and returns only the steps that are needed. Without,
    it returns a script that works whichever version the database has.
    """

    def __init__(self, database: str, prefix: str, migrations: Sequence[Migration]) -> None:
        self._database = database
        self._prefix = prefix
        self._migrations = migrations

    def upgrade(
        self, version: int, fetch: Fetch | None = None, *, concurrently: bool = True
    ) -> list[Step]:
        """Return the steps that create the tables or upgrade them to `version`; never downgrades.

        Without `concurrently`, all steps are transactional, and writers wait for index builds.
        Raises SettingsError for an unknown version, and SchemaMismatch if a name is taken.
        """
        if type(version) is not int or version not in VERSIONS:
            newer = type(version) is int and version > LATEST
            raise SettingsError(
                f"version={version!r}: this Postroom has the table versions {min(VERSIONS)} to "
                f"{LATEST}; {'upgrade Postroom or ' if newer else ''}write version={LATEST}"
            )
        applied = 0 if fetch is None else self._applied(fetch)
        last = VERSIONS[version][self._database]
        pending = [one for one in self._migrations if applied < one.version <= last]
        return self._upgrade(pending, fetch, concurrently=concurrently)

    def drop(self, fetch: Fetch | None = None, *, force: bool = False) -> list[Step]:
        """Return the steps that drop everything that any version creates, except the schema.

        Unless `force` is set, the outbox may have only sent messages: otherwise this raises
        OperationError, or the steps fail before they drop anything.
        """
        if fetch is not None:
            applied = self._applied(fetch)
            if applied > self._migrations[-1].version:
                raise SchemaMismatch(
                    "a newer Postroom has upgraded the tables: upgrade Postroom to drop them"
                )
            if not self._exists(fetch, "schema"):
                return []
            if not force and self._exists(fetch, "outbox") and (count := self._unsent(fetch)):
                raise OperationError(f"{self._name('outbox')} has {count} {UNSENT}")
        return self._drop(force=force, checked=fetch is not None)

    def _applied(self, fetch: Fetch) -> int:
        self._lock(fetch)
        if self._exists(fetch, "schema"):
            return int(fetch(f"select max(abs(version)) from {self._name('schema')}")[0][0] or 0)
        for name in table_names(self._prefix):
            if self._exists(fetch, name.removeprefix(self._prefix)):
                raise SchemaMismatch(
                    f"the table {name} exists without {self._prefix}schema, so it may not be "
                    "Postroom's: rename or drop it, or choose another prefix"
                )
        return 0

    def _unsent(self, fetch: Fetch) -> int:
        return int(
            fetch(f"select count(*) from {self._name('outbox')} where state <> 'sent'")[0][0]
        )

    def _name(self, table: str) -> str:
        """Return the table's name for use in SQL."""
        return self._prefix + table

    @abstractmethod
    def _exists(self, fetch: Fetch, table: str) -> bool: ...

    @abstractmethod
    def _lock(self, fetch: Fetch) -> None:
        """Keep other migrations out until the transaction ends."""

    @abstractmethod
    def _upgrade(
        self, pending: Sequence[Migration], fetch: Fetch | None, *, concurrently: bool
    ) -> list[Step]: ...

    @abstractmethod
    def _drop(self, *, force: bool, checked: bool) -> list[Step]: ...
