"""The steps on PostgreSQL. A migration is one DO block, which skips itself if it was applied."""

import re
from collections.abc import Iterator

from postroom.stores.ddl.tables import UNSENT, Fetch, Step, Tables, table_names
from postroom.stores.postgresql.names import MIGRATION_LOCK, Names, identifier, migrations, queries
from postroom.stores.sql.migrations import record
from postroom.stores.sql.queries import Migration, check_prefix

_OBJECT = re.compile(r"^create (sequence|domain|function) (\w+)", re.MULTILINE)
_GUARD = "use_ignore_tables"
"""The function that keeps the tables from being dropped."""
_LOCK = f"pg_advisory_xact_lock({MIGRATION_LOCK})"
_REQUIRE_UTF8 = """\
if current_setting('server_encoding') <> 'UTF8' then
    raise 'Postroom needs a database created with ENCODING ''UTF8''';
end if;"""
_IN_CURRENT_SCHEMA = """\
declare path text := current_setting('search_path');
begin
perform set_config('search_path', coalesce(quote_ident(current_schema()), ''), true);
{}
perform set_config('search_path', path, true);
end;"""
"""Hides the later schemas of the search path, whose tables other tenants may share."""


class PostgresqlTables(Tables):
    """The tables in a schema, or wherever the connection's search path finds them."""

    def __init__(self, schema: str | None, prefix: str) -> None:
        self._names = Names(schema, check_prefix(prefix))
        super().__init__("postgresql", prefix, migrations(self._names))

    def _name(self, table: str) -> str:
        return self._names.quoted(table)

    def _oid(self, table: str) -> str:
        return f"to_regclass({_literal(self._name(table))})"

    def _exists(self, fetch: Fetch, table: str) -> bool:
        return bool(fetch(f"select 1 from pg_class where oid = {self._oid(table)}"))

    def _lock(self, fetch: Fetch) -> None:
        fetch(f"select 1 from {_LOCK}")

    def _steps(
        self, migration: Migration, fetch: Fetch | None, *, concurrently: bool
    ) -> Iterator[Step]:
        if migration.version == 1:
            yield self._first(migration)
        elif migration.index is None:
            yield self._later(migration, migration.sql)
        elif concurrently:
            yield from self._build_concurrently(migration, fetch)
        else:
            sql = _if_not_exists(migration.blocking_sql)
            yield self._later(migration, f"{self._drop_invalid(migration)}\n{sql}")

    def _builds_concurrently(self, fetch: Fetch | None) -> bool:
        """Return False if the outbox is missing, or this transaction has created or locked it."""
        if fetch is None:
            return True
        return self._exists(fetch, "outbox") and not fetch(
            f"select 1 from pg_locks where relation = {self._oid('outbox')} "
            "and pid = pg_backend_pid() and mode = 'AccessExclusiveLock'"
        )

    def _first(self, migration: Migration) -> Step:
        lines = [_REQUIRE_UTF8]
        if (schema := self._names.schema) is not None:
            # Even with IF NOT EXISTS, CREATE SCHEMA needs a privilege on the database.
            exists = f"select from pg_namespace where nspname = {_literal(schema)}"
            lines.append(_when(f"not exists ({exists})", f"create schema {identifier(schema)};"))
        lines.append(queries(self._names)["drop-leftovers"] + ";")
        body = "\n\n".join([*lines, migration.sql.strip(), self._record(migration)])
        missing = f"not exists (select from pg_class where oid = {self._oid('schema')})"
        return _block(_when(missing, body))

    def _later(self, migration: Migration, sql: str) -> Step:
        applied = f"select from {self._name('schema')} where abs(version) >= {migration.version}"
        return _block(_when(f"not exists ({applied})", f"{sql}\n{self._record(migration)}"))

    def _record(self, migration: Migration) -> str:
        if migration.converts:
            return ""
        return record(migration, queries(self._names)["migrated"], now="null") + ";"

    def _build_concurrently(self, migration: Migration, fetch: Fetch | None) -> Iterator[Step]:
        if fetch is None:
            yield _block(self._drop_invalid(migration))
        elif fetch(self._invalid(migration)):
            yield Step(f"drop index concurrently {self._index(migration)}", transactional=False)
        yield Step(_if_not_exists(migration.sql).strip().removesuffix(";"), transactional=False)
        yield self._later(migration, "")

    def _index(self, migration: Migration) -> str:
        return self._names.in_schema(str(migration.index))

    def _invalid(self, migration: Migration) -> str:
        """Return the query that finds the index if an interrupted build left it behind."""
        oid = f"to_regclass({_literal(self._index(migration))})"
        return f"select 1 from pg_index where indexrelid = {oid} and not indisvalid"

    def _drop_invalid(self, migration: Migration) -> str:
        drop = f"drop index {self._index(migration)};"
        return _when(f"exists ({self._invalid(migration)})", drop)

    def _drop(self, *, force: bool, checked: bool) -> list[Step]:  # noqa: ARG002
        lines = []
        if not force:
            # Check again under a lock, which waits for transactions that have put a message.
            outbox = self._name("outbox")
            unsent = f"exists (select from {outbox} where state <> 'sent')"
            refuse = _when(unsent, f"raise using message = {_literal(f'{outbox} has {UNSENT}')};")
            check = f"lock table {outbox};\n{refuse}"
            lines.append(_when(f"{self._oid('outbox')} is not null", check))
        sql = "\n".join(one.sql for one in migrations(Names(None, self._prefix)))
        objects = [("table", name) for name in table_names(self._prefix)] + _OBJECT.findall(sql)
        objects.sort(key=lambda found: found[1] != self._prefix + _GUARD)
        lines += [f"drop {kind} if exists {self._names.in_schema(name)};" for kind, name in objects]
        body = "\n".join(lines)
        return [_block(body if self._names.schema else _IN_CURRENT_SCHEMA.format(body))]


def _block(body: str) -> Step:
    tag = "$migration$"
    while tag in body:  # a schema name may contain anything
        tag = f"$_{tag[1:]}"
    return Step(f"do {tag}\nbegin\nperform {_LOCK};\n{body}\nend\n{tag}")


def _when(condition: str, body: str) -> str:
    return f"if {condition} then\n{body.strip()}\nend if;"


def _if_not_exists(sql: str) -> str:
    return re.sub(r"(?m)^create index (?:concurrently )?", r"\g<0>if not exists ", sql, count=1)


def _literal(text: str) -> str:
    return "'" + text.replace("'", "''") + "'"
