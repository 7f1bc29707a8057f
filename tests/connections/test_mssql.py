"""SQL Server callers without a server: real client classes and dialects, with scripted results."""

from contextlib import suppress

import pymssql
import pytest
import sqlalchemy as sa
from pymssql import _mssql

from postroom import Inbox, Message, SyncOutbox
from postroom.connections import mssql, require_transaction, run
from postroom.connections.at_once import at_once
from postroom.connections.detect import client_name
from postroom.connections.failures import mssql_errors
from postroom.connections.failures.outages import conflict, disk_full, outage, wrong_server
from postroom.connections.failures.redaction import error_text
from postroom.connections.failures.sqlstates import is_transient
from postroom.connections.handlers.commit_guard import guard_transaction
from postroom.connections.transaction import join
from postroom.errors import NoTransaction, PutRefused, SettingsError
from postroom.store.statement import Statement
from postroom.stores.ddl import tables_for
from postroom.stores.sqlite import SqliteStore
from tests.support.servers import client

pyodbc = client("pyodbc")

OPEN = [[(1, 1)]]


class Cursor:
    """Each batch gets the next answer: a list of results, which are rows, None or an error."""

    rowcount = -1

    def __init__(self, connection):
        self.connection = connection

    def execute(self, *arguments):
        self.connection.sent.append(arguments)
        self.results = list(self.connection.answers.pop(0))
        self.nextset()

    def nextset(self):
        more = bool(self.results)
        self.rows = self.results.pop(0) if more else None
        if isinstance(self.rows, Exception):
            raise self.rows
        self.description = None if self.rows is None else [("column",)]
        return more or None

    def fetchall(self):
        return self.rows

    def close(self):
        pass


class Scripted(pymssql.Connection):
    def __init__(self, *answers):
        self.answers, self.sent = list(answers), []

    def cursor(self, *, as_dict=True):
        assert not as_dict
        return Cursor(self)

    def rollback(self):
        pass

    def sql(self):
        return [arguments[0] for arguments in self.sent]


def odbc_error(state, number, text="text"):
    return pyodbc.Error(state, f"[{state}] [SQL Server]{text} ({number}) (SQLExecDirectW)")


def counted(sql, *rows):
    async def steps(executor):
        return (await executor.rows(sql, rows[0]))[0][0]

    return Statement(sql, rows, steps=steps)


def engine_on(connection):
    return sa.create_engine("mssql+pymssql://", creator=lambda: connection, _initialize=False)


def test_the_clients_are_recognized_and_their_cursors_are_not():
    classes = pymssql.Connection, pyodbc.Connection, pymssql.Cursor, pyodbc.Cursor

    assert [client_name(one) for one in classes] == ["pymssql", "pyodbc", "", ""]


def test_another_store_is_refused_before_any_statement(tmp_path):
    store = SqliteStore(tmp_path / "shop.db")

    with pytest.raises(PutRefused, match="to SQL Server, but the store is on SQLite"):
        SyncOutbox(store).put(Scripted(), Message(type="t", payload=b""))


@pytest.mark.parametrize(("state", "said"), [((0, 0), "autocommit=False"), ((1, -1), "failed")])
def test_no_transaction_and_a_doomed_one_are_refused(state, said):
    connection = Scripted([None, [state]], OPEN)

    with pytest.raises(NoTransaction, match=said):
        require_transaction(connection)
    require_transaction(connection)

    assert connection.sql() == [mssql.STATE] * 2


def test_the_result_set_is_found_and_later_errors_are_raised():
    late = pymssql.OperationalError(1205, "victim")
    connection = Scripted([None, None, [(3,)], [(4,)]], [[(3,)], None, late])

    assert run(connection, counted("batch", {})) == 3
    with pytest.raises(pymssql.OperationalError):
        run(connection, counted("batch", {}))


def test_values_are_bound_as_each_client_needs_them():
    sql, values = "select :n % 2, :data, :text, :n", {"n": 7, "data": b"ab", "text": "%(n)s'"}
    connection = Scripted(OPEN)
    odbc = type("Odbc", (), {"cursor": lambda _: Cursor(odbc), "sent": [], "answers": [OPEN]})()

    run(connection, counted(sql, values))
    at_once(mssql.execute(odbc, sql, values))

    assert _mssql.substitute_params(*connection.sent[0]) == b"select 7 % 2, 0x6162, N'%(n)s''', 7"
    assert odbc.sent == [("select ? % 2, ?, ?, ?", (7, b"ab", "%(n)s'", 7))]


def test_several_rows_are_undone_together():
    connection = Scripted([], [pymssql.IntegrityError(2627, "duplicate")], [])

    with pytest.raises(pymssql.IntegrityError):
        run(connection, counted("batch", {}, {}))

    save, _, undo = connection.sql()
    assert (save.split()[:2], undo) == (["save", "transaction"], save.replace("save", "rollback"))


@pytest.mark.parametrize(
    ("later", "exposed"),
    [
        ([[[(7,)]]], False),
        ([[[(8,)]], [], [[(1,)]], []], True),
        ([[[(8,)]], [], [[(0,)]], []], None),
    ],
    ids=["same transaction", "committed", "rolled back"],
)
def test_the_commit_guard_compares_transaction_ids(later, exposed):
    class Store:
        name = "mssql"

        def unmark(self, _mark):
            return counted("unmark", {})

    connection = Scripted([[(7,)]], OPEN, *later)
    guard = at_once(guard_transaction(join(connection), counted("mark", {}), None, Store()))

    found = None
    with suppress(NoTransaction):
        at_once(guard.require())
        found = guard.exposed

    assert (found, connection.answers) == (exposed, [])


def test_sqlalchemy_wraps_errors_and_remembers_a_deadlock(tmp_path):
    scripted = Scripted(OPEN, [None, [(2,)]], [pymssql.OperationalError(1205, "victim")], OPEN)

    with engine_on(scripted).connect() as connection:
        connection.begin()
        require_transaction(connection, "mssql")
        count = run(connection, counted("batch", {}))
        with pytest.raises(sa.exc.OperationalError) as caught:
            run(connection, counted("batch", {}))
        with pytest.raises(NoTransaction, match="deadlock"):
            require_transaction(connection, "mssql")
        connection.rollback()
        connection.begin()
        require_transaction(connection, "mssql")
        with pytest.raises(PutRefused, match="to SQL Server"):
            Inbox(SqliteStore(tmp_path / "shop.db"), "billing").first(connection, "m")

    assert (count, conflict(caught.value)) == (2, True)


@pytest.mark.parametrize(
    ("error", "number"),
    [
        (pymssql.OperationalError(1205, "victim"), 1205),
        (pymssql.OperationalError((18456, "Login failed")), 18456),
        (_mssql.MSSQLDatabaseException((208, "Invalid object name")), 208),
        (pymssql.InterfaceError("Connection is closed."), 20047),
        (odbc_error("40001", 1205), 1205),
        (odbc_error("23000", 2627, "The value is (1205) (SQLExecute); [x]."), 2627),
        (odbc_error("08S01", 10054), 20047),
        (pyodbc.ProgrammingError("No results."), None),
        (ValueError(1205, "deadlock"), None),
    ],
)
def test_numbers(error, number):
    assert mssql_errors.number(error) == number


def test_errors_are_classified_and_redacted():
    commit = pymssql.OperationalError("Cannot commit transaction: (3960, 'conflict')")
    commit.__context__ = _mssql.MSSQLDatabaseException((3960, "conflict"))
    duplicate = odbc_error("23000", 2627, "The duplicate key value is (ann).")

    assert conflict(commit)
    assert wrong_server(odbc_error("42000", 3906))
    assert disk_full(pymssql.OperationalError(9002, "log"))
    assert is_transient(pymssql.OperationalError((40613, "unavailable")))
    assert not is_transient(pymssql.OperationalError((18456, "Login failed")))
    assert outage(duplicate) is None
    assert error_text(duplicate) == "errno 2627: (not shown)"


def test_migration_tools_refuse_sql_server():
    with pytest.raises(SettingsError, match=r"not mssql.*postroom init"):
        tables_for("mssql")


def test_a_database_that_cannot_be_opened_is_not_called_a_wrong_password():
    text = "[28000] Login failed. (18456) (SQLDriverConnect); [28000] Cannot open database. (4060)"

    assert mssql_errors.number(pyodbc.InterfaceError("28000", text)) == 4060
    assert "cannot be opened" in outage(pymssql.OperationalError((18456, "Login failed")))


@pytest.mark.parametrize("number", [615, 927, 952, 988, 4221, 10930, 10936, 40143, 40540])
def test_a_busy_or_recovering_database_is_an_outage(number):
    for error in (pymssql.OperationalError((number, "later")), odbc_error("42000", number)):
        assert outage(error)
        assert is_transient(error)
