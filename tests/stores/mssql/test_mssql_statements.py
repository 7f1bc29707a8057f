"""Every statement for SQL Server passes Microsoft's parser and agrees with the schema."""

import ast
import re
from datetime import UTC, datetime
from pathlib import Path

import pytest
from pymssql import _mssql

import postroom.stores
from postroom.connections import mssql as callers
from postroom.connections.paramstyle import execute_arguments
from postroom.errors import StoreError
from postroom.message import State
from postroom.store import Query
from postroom.stores.mssql import MssqlStore, connection
from postroom.stores.mssql.binding import COUNTED, call
from postroom.stores.mssql.drift import find_drift
from postroom.stores.mssql.server import require_options
from postroom.stores.polling.transaction import repeated
from postroom.stores.sql import admin, browsing, reconciling, search
from postroom.stores.sql.queries import load_migrations
from postroom.testing.conformance.own_server import drops
from tests.stores.mssql.fixtures import MYSQL, SQL, URL, parameters, schema_checker, sent
from tests.tsql.checker import Checker
from tests.tsql.parsing import InvalidSql

pytestmark = pytest.mark.xdist_group("tsql")

HOSTILE = "o'Brien :now %(now)s ? \\ \N{SNOWMAN}"
MOMENT = datetime(2030, 1, 1, tzinfo=UTC)
VALUES = {
    **dict.fromkeys(
        re.split(
            r"\s+",
            """id route key type topic content_type headers error consumer message_id state name
            routes owner actor action detail outcome database pattern old_error server previous
            expression timezone worker fingerprint report old_id subject cause reason wait_reason
            wait_detail group_name log_name unchecked
            broker location group source handler old new types""",
        ),
        HOSTILE,
    ),
    **dict.fromkeys(("payload", "message_key", "key_hash", "digest"), b"ascii"),
    "ids": [HOSTILE],
    "keys": [bytes(32)],
    **dict.fromkeys(("seqs", "numbers"), [1, 2]),  # noqa: RUF024
    **dict.fromkeys(("pairs", "lanes"), [(1, 2)]),  # noqa: RUF024
    "rows": [(1, bytes(32), b"order-1")],
    "found": [(1, b"billing", bytes(32))],
    "version": -(2**63),
}
"""Any other parameter is a number."""
OPTIONAL = ("now", "key", "error", "owner", "version", "deliver_at", "expires_at", "delay", "up_to")
NOT_RUN = {
    "index-unsent": "an optional index hint",
    **dict.fromkeys(("some-held", "sent-if-ready", "delete-if-ready"), "an optional shortcut"),
    **dict.fromkeys(("scheduled-routes", "count-scheduled", "overdue-since"), "in `count-rows`"),
    "insert-plain": "an optional shortcut",
    "insert-plain-into": "a part of it",
    "insert-plain-row": "the same",
    "old-before": "the polling store steps through `last-before`",
    "key-range": "needs `where-ranges`",
    "insert-into": "rows are inserted one at a time",
    "insert-row": "the same",
}
PARTS = {"find", "match", "due-places", "dead-places", "page", "ordered-rows", "ordered-page"} | {
    *("newest", "newest-sorted", "newest-dead", "first-waiting", "first-parked", "first-scheduled"),
    *("types", "held-types", "unordered"),
}
"""The starts and ends of the queries that are assembled from a filter."""
STATEMENTS = sorted(
    name
    for name, sql in SQL.items()
    if re.match("(select|insert|update|delete|declare|with|set .*;)\\s", sql)
    and name not in NOT_RUN
)
CALLERS = [
    name
    for name in list(SQL)[list(SQL).index("insert") : list(SQL).index("here") + 1]
    if name in STATEMENTS
]


@pytest.fixture(scope="module")
def checker():
    with schema_checker() as found:
        yield found


def values_of(name):
    given = {one: VALUES.get(one, 2**62) for one in parameters(SQL[name])}
    if name == "change-schedule":
        given["previous"] = 1  # a revision; elsewhere it is a server
    return {**given, "after": b""} if name == "blocked-keys" else given


def names_in_shared_code():
    """Return the queries that the shared procedures name, and those that run before them."""
    root = Path(postroom.stores.__file__).parent
    texts = {
        node.value
        for path in (*root.glob("polling/*.py"), *root.glob("sql/*.py"))
        for node in ast.walk(ast.parse(path.read_text()))
        if isinstance(node, ast.Constant)
    }
    return texts & MYSQL.keys() - {"now", "blocks"}


def test_every_query_of_the_shared_procedures_exists_and_needs_no_more_than_on_mysql():
    needed = names_in_shared_code() - NOT_RUN.keys()
    needed |= {name for name in MYSQL if name.startswith("where-")}

    assert len(needed) > 100
    assert needed - SQL.keys() == set()
    for name in needed - {"join-call"}:  # MySQL has other steps for it
        ours, theirs = (
            parameters(sql[name] + " " + sql.get(f"find-{name}", "")) for sql in (SQL, MYSQL)
        )
        # TOP comes at the start of a query, and LIMIT at its end.
        moved = {"limit"} if name in PARTS else set()
        if name == "due-since":  # MySQL reads the overdue rows apart
            theirs |= {"now"}
        assert ours ^ theirs <= {"found", *moved}, name
        assert ("found" in ours) <= (f"find-{name}" in SQL), name


@pytest.mark.parametrize("name", STATEMENTS)
def test_a_query_is_valid_with_values_and_with_nulls(checker, name):
    values = values_of(name)

    for given in (values, values | dict.fromkeys((*OPTIONAL, "wait_reason", "wait_detail"))):
        *rows, count = checker.check(sent(SQL[name], given))

        assert count == ["int"]
        assert len(rows) <= 1


@pytest.mark.parametrize("name", CALLERS)
def test_a_statement_for_callers_is_valid_on_both_clients_and_has_one_result(checker, name):
    sql = SQL[name] if SQL[name].startswith("select") else SQL[name] + COUNTED
    text, bound = call(sql, values_of(name) | {"now": None, "error": None, "topic": ""})
    # An ODBC driver numbers the markers, and declares each with the type of its value.
    marked, values = execute_arguments(text, bound, "qmark")
    numbers = iter(range(len(values)))
    declared = [
        f"@P{n} {'bigint' if type(v) is int else 'varbinary(max)'}" for n, v in enumerate(values)
    ]

    by_pymssql = checker.check(
        _mssql.substitute_params(*callers._for_pymssql(text, bound)).decode()
    )
    by_pyodbc = checker.check(
        re.sub(r"\?", lambda _: f"@P{next(numbers)}", marked), ", ".join(declared)
    )

    assert len(by_pymssql) == 1
    assert by_pyodbc == by_pymssql
    assert {type(value) for value in values} <= {int, bytes}


@pytest.mark.parametrize(
    ("name", "varying", "most"),
    [
        ("ready-seqs", ("lane", "after", "limit"), 64),
        ("due-rows", ("lane",), 64),
        ("first-blocker", ("place", "route", "key"), 100),
    ],
)
@pytest.mark.parametrize("largest", [False, pytest.param(True, marks=pytest.mark.soak)])
def test_a_union_is_valid(checker, name, varying, most, largest):
    values = values_of(name)
    parts = [{one: values[one] for one in varying}] * (most if largest else 2)
    sql, numbered = repeated(SQL[name], " union all ", parts)

    assert checker.check(sent(sql, values | numbered)) == checker.check(sent(SQL[name], values))


class Collected:
    """Collects the queries that a procedure assembles, and finds no rows."""

    sql = SQL

    def __init__(self):
        self.batches = []

    async def fetch(self, sql, values):
        self.batches.append(sent(sql, values))
        return []

    async def value(self, name, **values):
        return 0 if values else int(SQL[name].removeprefix("select "))


async def test_every_filter_and_search_is_valid(checker):
    texts = dict.fromkeys(("route", "key", "type", "topic"), HOSTILE)
    times = ("created_from", "created_before", "settled_from", "settled_before", "due_before")
    query = Query(ids=[HOSTILE], after_seq=1, **texts, **dict.fromkeys(times, MOMENT))
    tx = Collected()

    await admin.find(tx, query, 10)
    await admin.find(tx, Query(), 0)
    await reconciling.ordered_rows(tx, query, 10)
    sql, values = admin.filtered(SQL, "match", Query(), list(State), blocking=True, seqs=[1])
    await tx.fetch(sql, {**values, "limit": 1})
    sent_rows = [State.SENT]
    for one, text in (
        (Query(), ""),
        (Query(ids=["a"], route="r"), ""),
        (Query(states=sent_rows, key="k"), ""),
        (Query(states=sent_rows, created_from=MOMENT), "order_7"),
    ):
        await search.search(tx, one, before_seq=None, header_text=text, limit=10)
    for id_range in (None, ("a", "b")):
        await search.search_range(tx, Query(), id_range, before_seq=9, header_text="", limit=10)
    await browsing.blocked_heads(tx, query, 10)
    await browsing.next_scheduled(tx, query, 10)
    await browsing.entries_at(tx, [1])

    assert {len(checker.check(batch)[0]) for batch in tx.batches} == {4, 5, 10, 24}
    everything = "".join(tx.batches).replace("''", "'").replace("@", ":")
    assert [n for n in SQL if n.startswith("where-") and SQL[n] not in everything] == []


def test_session_and_transaction_statements_are_valid(checker):
    with pytest.raises(StoreError) as refusal:
        require_options(URL, "[a shop]", versioned=False, snapshots=0, level=120)
    constants = {
        name: value
        for module in (connection, callers)
        for name, value in vars(module).items()
        if re.fullmatch("[A-Z][A-Z_]+", name) and name not in {"COUNTED", "FAILED"}
    }
    savepoints = [sql.format("postroom_1") for sql in constants.pop("SAVEPOINTS")]

    results = {name: checker.check(sql.format(2500)) for name, sql in constants.items()}
    for sql in (*savepoints, *drops(MssqlStore(URL)), str(refusal.value).partition("run: ")[2]):
        assert checker.check(sql) == []

    assert results.keys() >= {"SETTINGS", "BEGIN", "BEGIN_READ", "COMMIT", "TRANSACTION_ID"}
    assert results["STATE"] == [["int", "int"]]


def test_tables_whose_locked_rows_are_skipped_have_no_page_locks():
    tables = set(re.findall(r"(postroom_\w+) as \w+ with \(.*readpast", "\n".join(SQL.values())))

    assert tables
    for table in tables:
        assert f"all on {table} set (allow_page_locks = off)" in MssqlStore(URL).schema()


def test_the_migration_is_valid_with_the_longest_prefix(checker):
    migration, *later = load_migrations("postroom.stores.mssql", "p" * 100)
    fresh = Checker(checker._parse)

    for step in (migration, *later):
        fresh.check(step.blocking_sql)

    assert len(fresh.tables) == len(checker.tables)
    assert len(drops(MssqlStore(URL))) == MssqlStore(URL).schema().count("create table") + 1


@pytest.mark.parametrize(
    ("name", "right", "wrong", "problem"),
    [
        ("blockers", "[key]", "key", "Incorrect syntax"),
        ("blockers", "order by seq", "order by seq limit 1", "Expected OFFSET"),
        ("blockers", "postroom_outbox", "postroom_outbx", "unknown table"),
        ("blockers", "by_blocker", "by_time", "unknown index"),
        ("blockers", "order by seq", "order by sequence", "unknown column"),
        ("blockers", ":route", "@way", "undeclared variable"),
        ("blockers", "top (:limit)", "top (:route)", "implicit conversion"),
        ("ready-rows", "blocker.seq", "blocker.number", "unknown column"),
        ("ready-rows", "entry.payload", "outbox.payload", "unknown column"),
        ("ready-seqs", "top (:limit)", "", "ORDER BY clause is not valid"),
        ("ready-seqs", " as size", "", "needs a name"),
        ("hold", "entry.[key]", "seq", "ambiguous column"),
        ("hold", "update entry", "update chosen", "unknown column"),
        ("lock-due", "cast(:state as varchar(9))", ":state", "implicit conversion"),
        ("lock-due", "varchar(9)", "varchar", "without a length"),
        ("lock-due", ", readcommittedlock", "", "READPAST needs locks"),
        ("lock-due", "readpast", "readpast, rowlock", "conflicting hints"),
        ("fence", "(route, number)", "(number)", "not the leading keys"),
        ("insert", ":headers, ", "", "columns against"),
        ("insert", ":type, :topic", ":lane, :topic", "implicit conversion"),
        ("record", "(at, actor", "(actor, actor", "no value for at"),
        ("retry", "declare @due", "declare @delay", "declared twice"),
        ("count-rows", "by state, route", "by state", "route is not grouped"),
        ("poll", "null, null, ", "null, ", "columns against"),
        ("new-seqs", "postroom_seq", "postroom_sequence", "unknown sequence"),
        ("due-since", "min(seq)", "least(seq)", "unknown function"),
    ],
)
def test_a_planted_mistake_in_a_query_is_found(checker, name, right, wrong, problem):
    assert right in SQL[name]

    with pytest.raises(InvalidSql, match=problem):
        checker.check(sent(SQL[name].replace(right, wrong), values_of(name)))


@pytest.mark.soak
@pytest.mark.parametrize(
    ("right", "wrong", "problem"),
    [
        ("name varbinary(900)", "name varbinary(1024)", "at most 900 bytes"),
        ("[key] varbinary(1024)", "[key] varbinary(max)", "at most 1700 bytes"),
        ("(id, route);", "(id, route) where blocks = 1;", "filtered index"),
        ("due_at bigint null", "due_at bigint", "needs NULL or NOT NULL"),
        ("include (state)", "include (status)", "unknown column"),
    ],
)
def test_a_planted_mistake_in_the_schema_is_found(checker, right, wrong, problem):
    outbox, _, _ = MssqlStore(URL).schema().partition("create table postroom_inbox")

    with pytest.raises(InvalidSql, match=problem):
        Checker(checker._parse).check(outbox.replace(right, wrong))


async def test_drift_is_what_differs_from_the_parsed_schema(checker):
    catalog = {}
    for name, table in checker.tables.items():
        catalog["catalog-columns", name] = [(n, c.type, c.size) for n, c in table.columns.items()]
        catalog["catalog-indexes", name] = [(one, one in table.unique) for one in table.indexes]

    class Catalog:
        async def rows(self, query, name):
            return catalog[query, name]

    migrations = load_migrations("postroom.stores.mssql", "postroom_")
    intact = await find_drift(Catalog(), migrations)
    catalog["catalog-columns", "postroom_audit"] = []
    catalog["catalog-columns", "postroom_lane"][:2] = [("route", "varchar", 255)]
    catalog["catalog-indexes", "postroom_outbox"][1] = ("by_id", False)
    changed = await find_drift(Catalog(), migrations)

    assert intact == []
    assert [one.problem.partition(",")[0] for one in changed] == [
        "the index by_id of postroom_outbox is missing",
        "the column postroom_lane.route has the type varchar(255) instead of varbinary(255)",
        "the column postroom_lane.number is missing",
        "the table postroom_audit is missing",
    ]
    assert changed[0].fix.endswith("create unique index by_id on postroom_outbox (id, route)")
