"""Change the schema without blocking the processes that use it."""

import asyncio
import time

from postroom.diagnostics import Problem
from postroom.errors import StoreError, StoreUnavailable
from postroom.stores.postgresql.database import Database
from postroom.stores.postgresql.errors import CLIENT_ERRORS, is_lock_timeout, translate
from postroom.stores.postgresql.names import MIGRATION_LOCK, Names, identifier
from postroom.stores.postgresql.transaction import Transaction
from postroom.stores.sql.dialect import Procedure
from postroom.stores.sql.queries import Migration
from postroom.stores.sql.unsupported_servers import problem_of, problems_of_version

_INDEX_LOCK = MIGRATION_LOCK - 1
"""A separate lock, so that a long build does not block the migrations of other outboxes."""
_LOCK_TIMEOUT = "100ms"
"""Writers queue behind an ALTER TABLE that waits for its lock, so it must give up quickly."""
_RETRY_DELAY = 0.4
_BUILD_TIMEOUT = 24 * 3600.0


async def require_utf8(tx: Transaction, location: str) -> None:
    """Raise StoreError unless the encoding is UTF8: keys and errors may contain any character."""
    encoding = await tx.value("encoding")
    if encoding != "UTF8":
        raise StoreError(
            f"{location}: the database has the encoding {encoding}, which cannot store all text; "
            "use a database created with ENCODING 'UTF8'"
        )


async def cluster_problems(tx: Transaction) -> list[Problem]:
    """Report a server that keeps the tables on several nodes."""
    has_citus = await tx.value("catalog-relation", name="pg_dist_partition")
    if has_citus and (table := await tx.value("distributed-table")):
        return [problem_of("Citus", f"run: select undistribute_table('{table}')")]
    return problems_of_version(tx.connection.get_settings().server_version)


async def alter[T](database: Database, names: Names, procedure: Procedure[T]) -> T:
    """Run the procedure under the migration lock; retry while a table is in use."""

    async def attempt(tx: Transaction) -> T:
        await require_utf8(tx, database.location)
        await tx.value("lock-migrations", number=MIGRATION_LOCK)
        await tx.value("set-lock-timeout", timeout=_LOCK_TIMEOUT)
        if names.schema is not None and not await tx.value("schema-exists", name=names.schema):
            await tx.script(create_schema(names.schema))
        return await procedure(tx)

    seconds = database.timeouts.slow.total_seconds()
    deadline = time.monotonic() + seconds
    while True:
        try:
            return await database.write(attempt, slow=True, checked=False)
        except StoreUnavailable as error:
            if error.__cause__ is None or not is_lock_timeout(error.__cause__):
                raise
            if time.monotonic() >= deadline:
                raise StoreUnavailable(
                    f"{database.location}: a migration could not get its lock within {seconds:g} "
                    "s; end the long transaction that uses Postroom's tables (see "
                    "pg_stat_activity), then run `postroom init` again"
                ) from error.__cause__
        await asyncio.sleep(_RETRY_DELAY)


async def build_index(database: Database, names: Names, migration: Migration) -> None:
    """Build an index concurrently; replace an invalid one that an interrupted build left.

    The build cannot run in a transaction, so a second connection holds the lock. Unlike a session
    lock, that also works behind a transaction pooler.
    """
    index = names.in_schema(str(migration.index))
    try:
        async with database.dedicated() as lock, database.dedicated(_BUILD_TIMEOUT) as builder:
            # Poll, because the build waits for every statement that is running, including one
            # that waits for this lock.
            while not await _try_lock(lock, index):  # noqa: ASYNC110
                await asyncio.sleep(_RETRY_DELAY)
            valid = await builder.value("catalog-valid", name=index)
            if valid:
                return
            # Behind a pooler, a session setting would reach other clients.
            if await builder.value("backend") == builder.connection.get_server_pid():
                await builder.script("set statement_timeout = 0; set lock_timeout = 0")
            if valid is not None:
                await builder.script(f"drop index concurrently {index}")
            await builder.script(migration.sql)
    except CLIENT_ERRORS as error:
        raise translate(error, database.location) from error


async def _try_lock(tx: Transaction, index: str) -> bool:
    """Try to take the index lock; on success, leave its transaction open."""
    await tx.script(tx.sql["begin-index-lock"])
    locked = bool(await tx.value("try-index-lock", number=_INDEX_LOCK, name=index))
    # The next statement releases the last one's snapshot, which the build would wait for.
    await tx.script("select" if locked else "rollback")
    return locked


def create_schema(schema: str) -> str:
    """Return the statement that creates the schema if it does not exist."""
    return f"create schema if not exists {identifier(schema)}"
