"""What differs between PostgreSQL and MySQL: their counters, and loading rows in bulk."""

# ruff: noqa: S608 - the statements are built from constants

from collections.abc import Sequence
from dataclasses import dataclass

_COLUMNS = "route, type, topic, headers, payload, state, attempts, error, due_at, settled_at"
_VALUES = ", ".join(f":{column}" for column in _COLUMNS.split(", "))


@dataclass(frozen=True, slots=True, kw_only=True)
class Dialect:
    """The benchmark's own statements."""

    driver: str
    setup: Sequence[str]
    """Runs on the benchmark's connection."""
    counters: str
    """Returns the name and the value of each of the server's counters."""
    load: str
    """Inserts a row for each id and lane in the JSON array `rows`."""
    unsettled: int | None
    analyze: str
    snapshot: Sequence[str]
    drop: str


POSTGRESQL = Dialect(
    driver="postgresql+asyncpg",
    setup=(
        "create extension pg_stat_statements",
        "set pg_stat_statements.track = 'none'",
        "select pg_stat_statements_reset()",
    ),
    counters="""
        select 'buffers', sum(shared_blks_hit + shared_blks_read) from pg_stat_statements(false)
        union all select 'statements', sum(calls) from pg_stat_statements(false)
        union all select 'rows', sum(seq_tup_read) from pg_stat_user_tables
        union all select 'rows', sum(idx_tup_read) from pg_stat_user_indexes
    """,
    load=f"""
        insert into postroom_outbox (id, lane, key, {_COLUMNS})
        select given ->> 0, cast(given ->> 1 as smallint), :key, {_VALUES}
        from json_array_elements(cast(cast(:rows as text) as json)) as given
    """,
    unsettled=None,
    analyze="vacuum analyze postroom_outbox, postroom_unique",
    snapshot=("begin isolation level repeatable read", "select count(*) from postroom_schema"),
    drop="drop database {} with (force)",
)
MYSQL = Dialect(
    driver="mysql+asyncmy",
    setup=(),
    counters="""
        show global status
        where variable_name rlike '^(Innodb_buffer_pool_read_requests|Questions|Handler_read_.*)$'
    """,
    load=f"""
        insert into postroom_outbox (id, lane, `key`, {_COLUMNS})
        select id, lane, :key, {_VALUES}
        from json_table(:rows, '$[*]' columns (id char(36) path '$[0]', lane int path '$[1]')) as t
    """,
    unsettled=0,
    analyze="analyze table postroom_outbox, postroom_unique",
    snapshot=("start transaction with consistent snapshot",),
    drop="drop database {}",
)


def unit_of(counter: str) -> str:
    """Return what a counter counts: buffers, rows or statements."""
    if counter.startswith("Handler_read"):
        return "rows"
    names = {"Innodb_buffer_pool_read_requests": "buffers", "Questions": "statements"}
    return names.get(counter, counter)
