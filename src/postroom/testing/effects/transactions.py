"""Follow the transactions, writes and commit hooks of SQLAlchemy, Django and handlers."""

import re
import sys
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from dataclasses import replace
from functools import wraps
from pkgutil import resolve_name
from typing import Any
from unittest.mock import patch
from weakref import WeakKeyDictionary, finalize

from postroom.store.statement import Statement
from postroom.testing.effects.recorder import (
    Scope,
    Transaction,
    called_from,
    current_scope,
    frames,
    is_installed,
    open_transactions,
    record,
    scoped,
    surround,
    user_line,
)

_WRITE = re.compile(
    r"(?:\s|--[^\n]*|/\*.*?\*/)*+(?:with\b.*?[()]\s*)?"
    r"((?:insert|replace|merge)\b[\w\s]*?\binto|update|delete\s+from|call|exec)\s+([^\s(]+)",
    re.IGNORECASE | re.DOTALL,
)
_UPSERT = re.compile(r"\bon (conflict|duplicate)|insert (or|ignore)\b|\bnot exists\b")
_OVERWRITE = re.compile(r"\b(do|key) update\b|insert or replace\b")
_INCREMENT = re.compile(
    r"\b(\w+) ?= ?(coalesce|\()*(\w+\.)*\1(, ?\S+\))? ?[-+*/|]"  # n = n + 1
    r"|\b(\w+) ?= ?[^\s,=]+ ?(?:[-+*/]|\|\|) ?(?:coalesce|\()*(?:\w+\.)*\5\b"  # n = 1 + n
)
_VOLATILE = re.compile(r"datetime\([^)]*\)|\d{4}-\d\d-\d\d[ T][\d:.]+| at 0x\w+")
"""Times and addresses in the repr of parameters: a new `updated_at` is no second effect."""
_FIXTURE_CALLERS = {("_pytest.fixtures", "call_fixture_func"), ("pytest_asyncio.plugin", "setup")}
_by_owner = WeakKeyDictionary[object, list[Transaction]]()
"""By connection or session, outermost first."""


def patch_transactions(undo: ExitStack) -> None:
    """Follow the transactions that begin before `undo` closes."""
    undo.callback(_end_all)
    _patch_handlers(undo)
    if is_installed("sqlalchemy"):
        _patch_sqlalchemy(undo)
    if is_installed("django"):
        _patch_django(undo)


def _open_on(owner: object) -> list[Transaction]:
    transactions = _by_owner.setdefault(owner, [])
    transactions[:] = [transaction for transaction in transactions if transaction.is_open]
    return transactions


def _use(*transactions: Transaction) -> None:
    # The last commit stays in the scope, because a publish that follows it is a dual write.
    commits = [used for used in current_scope.get().transactions if used.wrote and used.committed]
    used = tuple(dict.fromkeys((*commits[-1:], *open_transactions(), *transactions)))
    current_scope.set(replace(current_scope.get(), transactions=used))


def _begin(owner: object) -> None:
    transaction = Transaction(user_line())
    _open_on(owner).append(transaction)
    _use(transaction)


def _end(transactions: list[Transaction], *, committed: bool = False) -> None:
    for transaction in transactions:
        transaction.is_open = False
        transaction.committed |= committed


def _end_all() -> None:
    while _by_owner:
        _end(_by_owner.popitem()[1])


def _in_fixture() -> bool:
    """A fixture's transaction only isolates the test, and its writes are test data."""
    return any((module, frame.f_code.co_name) in _FIXTURE_CALLERS for module, frame in frames())


def _is_bookkeeping() -> bool:
    """Return whether Postroom runs one of its own statements, other than a put."""
    return not called_from("postroom.outbox") and any(
        isinstance(frame.f_locals.get("statement"), Statement)
        for module, frame in frames()
        if module.startswith("postroom.connections.")
    )


def _executed(transactions: list[Transaction], sql: str, parameters: object, cursor: Any) -> None:
    if not (write := _WRITE.match(sql)):
        return
    for transaction in transactions:
        transaction.wrote = transaction.wrote or not _in_fixture()
    sql = re.sub('["`]', "", " ".join(sql.lower().split()))
    is_empty = cursor.rowcount == 0 and " returning " not in sql  # SQLite counts those later
    if is_empty or _is_bookkeeping():
        return
    verb, table = write[1].upper(), re.sub('["`]', "", write[2])
    # An insert that skips duplicates has added the rows that it counts.
    upsert = _OVERWRITE if cursor.rowcount > 0 else _UPSERT
    adds = (verb.startswith("INSERT") and not upsert.search(sql)) or _INCREMENT.search(sql)
    key = None if adds else _VOLATILE.sub("", f"{sql} {parameters!r}")
    record("write", f"{verb} {table}", key=key, transactions=tuple(transactions))


def _patch_handlers(undo: ExitStack) -> None:
    @contextmanager
    def with_transaction(*_: object, **__: object) -> Iterator[None]:
        transaction = Transaction(None, wrote=True)  # whichever client wrote the inbox row
        _use(transaction)
        try:
            yield
        finally:
            _end([transaction])

    def without_transaction(*_: object) -> AbstractContextManager[None]:
        return scoped(Scope(is_durable=True))

    surround(undo, "postroom.consumer.transactions.executor:Transaction.call", with_transaction)
    surround(undo, "postroom.consumer.attempts.calls:Calls._invoke", without_transaction)


def _patch_sqlalchemy(undo: ExitStack) -> None:
    event = resolve_name("sqlalchemy.event")
    for target, listeners in (
        (resolve_name("sqlalchemy:Engine"), _ConnectionListeners()),
        (resolve_name("sqlalchemy.orm:Session"), _SessionListeners()),
    ):
        for name in dir(listeners):
            if not name.startswith("_"):
                first = {"insert": True} if name in {"after_commit", "after_rollback"} else {}
                event.listen(target, name, listener := getattr(listeners, name), **first)
                undo.callback(event.remove, target, name, listener)


class _ConnectionListeners:
    def begin(self, connection: Any) -> None:
        if not _in_fixture():
            _begin(connection)
            finalize(connection, _end, _open_on(connection))  # it may never be closed

    def commit(self, connection: Any) -> None:
        record("commit", "commit")
        _end(self._own(connection), committed=True)

    def rollback(self, connection: Any) -> None:
        _end(self._own(connection))

    def after_cursor_execute(self, connection: Any, cursor: Any, *statement: Any) -> None:
        connection = getattr(connection, "joins", connection)
        transactions = [] if connection._is_autocommit_isolation() else _open_on(connection)
        _use(*transactions)  # it may have begun in another thread, as in a FastAPI dependency
        _executed(transactions, statement[0], statement[1], cursor)

    def _own(self, connection: Any) -> list[Transaction]:
        return [used for used in _open_on(connection) if not isinstance(used, _SessionTransaction)]


class _SessionTransaction(Transaction):
    """Begins before its connection's, and stays open during the `after_commit` listeners."""


class _SessionListeners:
    def after_transaction_create(self, session: Any, _transaction: object) -> None:
        self._current(session)

    def after_begin(self, session: Any, _transaction: object, connection: Any) -> None:
        _open_on(connection).append(self._current(session))

    def after_flush(self, session: Any, _argument: object) -> None:
        self._current(session).wrote |= not _in_fixture()

    transient_to_pending = after_flush

    def after_commit(self, session: Any) -> None:
        if not session.in_nested_transaction():
            self._current(session).committed = True

    def after_rollback(self, session: Any) -> None:
        if not session.in_nested_transaction():
            _end(_open_on(session))

    def after_transaction_end(self, session: Any, transaction: Any) -> None:
        if transaction.parent is None:
            _end(_open_on(session))

    def _current(self, session: Any) -> Transaction:
        if not (transactions := _open_on(session)):
            transactions.append(_SessionTransaction(user_line()))
            finalize(session, _end, transactions)
        _use(*transactions)
        return transactions[0]


def _patch_django(undo: ExitStack) -> None:
    connection_of = resolve_name("django.db.transaction:get_connection")
    database = resolve_name("django.db.backends.base.base:BaseDatabaseWrapper")
    register = database.on_commit
    blocks: dict[tuple[object, int], list[Transaction]] = {}  # by connection and depth

    @contextmanager
    def entering(atomic: Any) -> Iterator[None]:
        yield
        if not atomic._from_testcase and not _in_fixture():
            _begin(connection := connection_of(atomic.using))
            blocks[connection, len(connection.atomic_blocks)] = _open_on(connection)[-1:]

    @contextmanager
    def exiting(atomic: Any, error: object, *_: object) -> Iterator[None]:
        connection = connection_of(atomic.using)
        block = blocks.pop((connection, len(connection.atomic_blocks)), [])
        _end(block, committed=error is None and not connection.needs_rollback)
        yield

    @contextmanager
    def executing(cursor: Any, sql: object, parameters: object, **_: object) -> Iterator[None]:
        yield
        _executed(_open_on(cursor.db), str(sql), parameters, cursor)

    def on_commit(connection: Any, func: Any, *args: Any, **kwargs: Any) -> None:
        register(connection, _hook(connection, func) if callable(func) else func, *args, **kwargs)

    surround(undo, "django.db.transaction:Atomic.__enter__", entering)
    surround(undo, "django.db.transaction:Atomic.__exit__", exiting)
    surround(undo, "django.db.backends.utils:CursorWrapper._execute_with_wrappers", executing)
    undo.enter_context(patch.object(database, "on_commit", on_commit))


def _hook(connection: Any, function: Callable[[], object]) -> Callable[[], object]:
    """Record the registration, because a TestCase never commits; return the hook to register."""
    caller = next(name for name, _ in frames() if not name.startswith((__package__, "django.db.")))
    is_durable = current_scope.get().is_durable or caller.startswith("postroom.")
    scope = Scope(hook=user_line() or caller, is_durable=is_durable)
    has_run, blocks = False, tuple(_open_on(connection))

    @wraps(function)
    def run_hook() -> object:
        nonlocal has_run
        has_run = True
        with scoped(scope):
            return function()

    def is_pending() -> bool:
        return not has_run and all(block.committed for block in blocks)

    sender: Any = getattr(getattr(function, "func", function), "__self__", None)
    if (celery := sys.modules.get("celery")) and isinstance(sender, celery.Task | celery.Signature):
        record("task", f"task {sender.name}", scope=scope, is_pending=is_pending)
    else:
        record("hook", "an on_commit hook", scope=scope, is_pending=is_pending)
    return run_hook
