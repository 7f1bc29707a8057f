"""Run the conformance suite on MySQL, and check each statement's SQL Server form with its values.

This shows that the queries get the parameters and types that they expect, and return as many
columns as the shared procedures read. It shows nothing about their behaviour.
"""

import re

import pytest

from postroom.stores.mysql import MysqlStore
from postroom.stores.mysql.store import _MysqlCaller
from postroom.stores.polling.steps import Caller
from postroom.stores.polling.transaction import Transaction, repeated
from postroom.testing.conformance.store_suite import StoreSuite
from tests.stores.listing import ListTests
from tests.stores.mssql.fixtures import MYSQL, SQL, schema_checker, sent
from tests.stores.mysql.fixtures import transaction
from tests.support.mysql import database
from tests.support.servers import mysql_servers, needed

pytestmark = [pytest.mark.soak, pytest.mark.xdist_group("tsql-recorded")]

_OPTIONAL = {"index-unsent", "insert-plain", "sent-if-ready", "delete-if-ready"}
"""SQL Server lacks these queries, so MySQL runs without them here."""
_ONLY_MYSQL = {
    *("without-transactions", "cluster-settings", "poll-committed"),
    *("scheduled-routes", "count-scheduled", "overdue-since"),
}
_OURS = {MYSQL[name]: SQL[name] for name in MYSQL.keys() & SQL.keys()}
_PIECES = re.compile("|".join(map(re.escape, sorted(_OURS, key=len, reverse=True))))


@pytest.fixture(scope="module")
def checker():
    with schema_checker() as found:
        yield found


def _named(name, values, rows):
    if name in _ONLY_MYSQL:
        return
    yield SQL[name], values, rows if type(rows) is not int else ()


def _union(name, parts, values, rows):
    sql, numbered = repeated(SQL[name], " union all ", parts[:2])
    yield sql, numbered | values, rows


def _found_first(name, values, result):
    _, found = result
    if f"find-{name}" in SQL:
        yield SQL[f"find-{name}"], values, found
        values = {**values, "found": list(found)}
    yield SQL[name], values, ()


def _as_text(sql, values, _keywords, rows):
    ours = _PIECES.sub(lambda piece: _OURS[piece[0]], sql)
    yield ours, values, rows if type(rows) is not int else ()


_METHODS = {
    (Transaction, "raw"): _named,
    (Transaction, "insert"): _named,
    (Transaction, "union"): _union,
    (Transaction, "find_and_change"): _found_first,
    (Transaction, "fetch"): _as_text,
    **dict.fromkeys(((Caller, name) for name in ("change", "insert", "rows")), _as_text),
}
"""Each function turns a call and its result into SQL Server's text, the values and MySQL's rows."""


@pytest.fixture(autouse=True)
def _check_statements(checker, monkeypatch):
    shapes = {}

    def recorded(method, translate):
        async def wrapper(self, *arguments, **keywords):
            result = await method(self, *arguments, **keywords)
            for sql, values, rows in translate(*arguments, keywords, result):
                shape = sql, len(rows[0]) if rows else None, *map(type, values.values())
                shapes.setdefault(shape, {"now": self.now, **values})
            return result

        return wrapper

    for (owner, name), translate in _METHODS.items():
        monkeypatch.setattr(owner, name, recorded(getattr(owner, name), translate))
    monkeypatch.setattr(_MysqlCaller, "rows_per_insert", 1)
    monkeypatch.setattr(_MysqlCaller, "claim", Caller.claim)
    shared = {name: sql for name, sql in MYSQL.items() if name not in _OPTIONAL}
    monkeypatch.setattr("postroom.stores.polling.store.load_queries", lambda *_, **__: shared)
    yield
    for (sql, width, *_), values in shapes.items():
        assert width in {None, len(checker.check(sent(sql, values))[0])}, sql


class TestRecorded(ListTests, StoreSuite):
    overlapping_transactions = True

    @pytest.fixture(autouse=True, params=needed(mysql_servers()[:1], "MySQL"))
    def _database(self, request):
        with database(request.param.url) as self.url:
            yield

    def make_store(self, clock, directory):  # noqa: ARG002 - no files
        return MysqlStore(self.url, clock=clock)

    def transaction(self, store):  # noqa: ARG002 - the store's URL has no password
        return transaction(self.url)
