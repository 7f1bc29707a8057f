"""The steps that are the same on every database."""

from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from functools import lru_cache, partial
from typing import Any

from postroom.connections.at_once import at_once
from postroom.errors import OperationError, SchemaMismatch, SettingsError
from postroom.stores.sql.drift import expected_tables
from postroom.stores.sql.queries import LATEST, VERSIONS, Migration, load_migrations
from postroom.stores.upgrade import PlainSql, convert, require_stopped

UNSENT = (
    "messages that are unsent, unhandled or dead; deliver or discard them first, "
    "or pass force=True to delete them with the tables"
)

Fetch = Callable[[str], Sequence[Sequence[Any]]]
"""Runs one statement in the caller's transaction; returns its rows, or none for an UPDATE."""


@dataclass(frozen=True, slots=True)
class Step:
    """One statement without a closing semicolon, or an action that needs a connection."""

    sql: str = ""
    transactional: bool = True
    """False if earlier steps must be committed first, and this one must run in autocommit mode."""
    action: Callable[[Fetch], None] | None = None

    def run(self, fetch: Fetch) -> None:
        """Run it on a connection."""
        if self.action is None:
            fetch(self.sql)
        else:
            self.action(fetch)


@lru_cache(maxsize=128)
def table_names(prefix: str = "postroom_") -> tuple[str, ...]:
    """Return the names of all tables, which are the same on every database."""
    return tuple(expected_tables(*load_migrations("postroom.stores.sqlite", prefix)))


class Tables(ABC):
    """Postroom's tables in one database or schema.

    With `fetch`, a method reads the database and returns only the steps that are needed. Without,
    it returns a script that works whichever version the database has; `postroom init` must then
    convert the records of older releases.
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
        concurrently = concurrently and self._builds_concurrently(fetch)
        steps: list[Step] = []
        for migration in pending:
            if fetch is not None and migration.stops_older_processes:
                steps.append(Step(action=self._require_stopped))
            steps += self._steps(migration, fetch, concurrently=concurrently)
            if fetch is not None and migration.converts:
                action = partial(self._convert, migration)
                steps.append(Step(action=action, transactional=not concurrently))
        return steps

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

    def _require_stopped(self, fetch: Fetch) -> None:
        # Another process may have applied the migration since the steps were chosen.
        applied = self._migrations[: self._applied(fetch)]
        if not any(one.stops_older_processes for one in applied):
            at_once(require_stopped(self._plain_sql(fetch)))

    def _convert(self, migration: Migration, fetch: Fetch) -> None:
        at_once(convert(self._plain_sql(fetch), migration))

    def _plain_sql(self, fetch: Fetch) -> PlainSql:
        async def run(sql: str) -> Sequence[Sequence[Any]]:
            return fetch(sql)

        return PlainSql(self._database, self._name, run)

    def _builds_concurrently(self, fetch: Fetch | None) -> bool:  # noqa: ARG002
        """Return whether long steps can and should run outside the caller's transaction."""
        return False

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
    def _steps(
        self, migration: Migration, fetch: Fetch | None, *, concurrently: bool
    ) -> Iterable[Step]: ...

    @abstractmethod
    def _drop(self, *, force: bool, checked: bool) -> list[Step]: ...
