"""Report a put that follows the last commit of a SQLAlchemy session.

Such a put cannot be refused, because another commit may follow. The session's `close` raises,
unless a commit or a rollback came first, an exception causes the close, or the session has other
writes. A collected session only logs it.

Raw SQL counts as a write if it returns no rows and has a row count above zero. The end of a view of
an application with `FlaskPostroom` by an exception counts as such a close, and so does the teardown
of a pytest fixture, whose test may call code that leaves the commit to its caller.

Commits are seen only if the application or outbox was created after `sqlalchemy.orm` was imported,
or by `from_engine` or `from_url`.
"""

import inspect
import os
import sys
from collections.abc import Coroutine, Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import partial
from traceback import walk_stack
from typing import Any, NamedTuple
from weakref import ref

from sqlalchemy import Connection, event
from sqlalchemy.ext.asyncio import AsyncSession, async_session
from sqlalchemy.orm import Session, SessionTransaction
from sqlalchemy.util.concurrency import await_only, greenlet_spawn, in_greenlet

from postroom._internal.logs import get_logger
from postroom.connections.await_check import is_sqlalchemy
from postroom.connections.captures import SERVICE_COMMITS
from postroom.connections.detect import unwrapped
from postroom.connections.sqlalchemy.sessions import INTERNAL, sync_target
from postroom.errors import NoTransaction
from postroom.message import Message

_log = get_logger("postroom.outbox")
_WATCH = "_postroom_late_puts"
_COMMIT = "_postroom_commit"
"""Of a session that has committed, and has written nothing since."""
_SESSION = "_postroom_session"
"""Of a connection: a reference to the session that has opened it after a commit."""
_USER = "_postroom_user"
"""The same, also if the session has only joined the connection."""
_IN_SAVEPOINTS = "postroom.late_puts"
"""The key in `Session.info` of the innermost `SavepointPuts`."""


@dataclass(slots=True)
class LastCommit:
    """A session's last commit."""

    logs_late_puts: bool
    """False once the session has written something else."""


class LatePut(NamedTuple):
    """A put into a session that has committed before."""

    line: str
    types: frozenset[str]

    def describe(self) -> str:
        """Return the cause and the fix."""
        return (
            f"the put at {self.line} came after the commit, and is not sent "
            f"({', '.join(sorted(self.types))}). Call put() or defer() before session.commit(); to "
            f"drop a put on purpose, call session.rollback(). {SERVICE_COMMITS}"
        )


@dataclass(slots=True)
class SavepointPuts:
    """The puts that directly follow a commit which has ended only a savepoint."""

    has_committed: bool = False
    waiting: set[LatePut] = field(default_factory=set)
    discarded: set[LatePut] = field(default_factory=set)
    """The puts that a rollback or a close has discarded, while the commit before them stayed."""

    def describe_discarded(self) -> str:
        """Return the cause and the fix."""
        puts = sorted({f"{put.line} ({', '.join(sorted(put.types))})" for put in self.discarded})
        return (
            f"the put at {' and '.join(puts)} followed a commit that ended a savepoint, and a "
            "rollback() or close() discarded it, but not that commit. Call commit() after the put; "
            "if it belongs to the work that was rolled back, put it after that work's first change"
        )


@contextmanager
def watching_savepoints(session: Session) -> Iterator[SavepointPuts]:
    """Collect the session's discarded late puts during the block."""
    enclosing = session.info.get(_IN_SAVEPOINTS)
    puts = session.info[_IN_SAVEPOINTS] = SavepointPuts()
    try:
        yield puts
    finally:
        del session.info[_IN_SAVEPOINTS]
        if enclosing is not None:
            session.info[_IN_SAVEPOINTS] = enclosing


def ignore_last_commit(session: Session) -> None:
    """Note that Postroom made the session's last commit, so a put after it is not late."""
    if (puts := session.info.get(_IN_SAVEPOINTS)) is not None:
        puts.has_committed = False


class _Call(NamedTuple):
    savepoint: SessionTransaction | None
    handled: BaseException | None
    """The exception in whose `except` block it was called."""


class _Watch:
    """The late puts of one session that wait for a commit."""

    def __init__(self) -> None:
        self.calls: dict[LatePut, _Call] = {}
        """The latest for each line and types, so that a loop takes no more memory."""
        self.lost: list[LatePut] | None = None
        """During a session's `close`: the puts for which that raises."""

    def __del__(self) -> None:
        self._report()

    def forget(self, savepoint: SessionTransaction | None = None) -> None:
        """Drop all puts, or those within this savepoint."""
        for key, call in list(self.calls.items()):
            inner = call.savepoint
            while inner is not None and inner is not savepoint:
                inner = inner.parent
            if inner is savepoint:
                del self.calls[key]

    def close(self) -> None:
        """Report the puts, unless an exception or a test's teardown causes the close."""
        error = sys.exception()
        if error is None and in_greenlet():  # a greenlet does not see its caller's exception
            error = await_only(_current_exception())
        self.forget_if_failed(error)
        if os.environ.get("PYTEST_CURRENT_TEST", "").endswith("(teardown)"):
            self.forget()
        self._report()

    def forget_if_failed(self, error: BaseException | None) -> None:
        """Drop all puts if the exception in flight is a failure that came after them."""
        if error is None or (isinstance(error, SystemExit) and not error.code):
            return
        if all(error is not call.handled for call in self.calls.values()):
            self.forget()

    def _report(self) -> None:
        puts, self.calls = list(self.calls), {}
        if self.lost is not None:
            self.lost += puts
            return
        for put in puts:
            _log.error("%s", put.describe())


def note_put(session: Session, messages: Iterable[Message]) -> None:
    """Watch a put into a session that has committed before."""
    if hasattr(session, _COMMIT):
        _add(session, messages)


def note_write(connection: object, messages: Iterable[Message]) -> None:
    """The same for a put that has written its rows, with any client."""
    connection = unwrapped(connection)
    if not is_sqlalchemy(connection):
        return
    target = sync_target(connection)
    if isinstance(target, Connection):
        target = getattr(target, _SESSION)() if hasattr(target, _SESSION) else target
    if isinstance(target, Session) and hasattr(target, _COMMIT):
        _add(target, messages)


def last_commit(session: Session) -> LastCommit:
    """Return the record of the session's last commit; it stays valid after the session is freed."""
    return getattr(session, _COMMIT, None) or LastCommit(logs_late_puts=False)


def note_failure(session: object) -> None:
    """Do not report the session's late puts: a framework has caught an exception of the request."""
    _forget(sync_target(session))


def _add(session: Session, messages: Iterable[Message]) -> None:
    if session.new or session.deleted or session.dirty:
        _on_change(session)
        return
    watch: _Watch | None = getattr(session, _WATCH, None)
    if watch is None:
        watch = _Watch()
        vars(session).update({_WATCH: watch, "close": partial(_close, ref(session))})
        if (awaited := async_session(session)) is not None:
            vars(awaited)["close"] = partial(_close_async, ref(awaited), session)
    put = LatePut(_calling_line(), frozenset(message.type for message in messages))
    savepoint = session.get_nested_transaction()
    watch.calls[put] = _Call(savepoint, sys.exception())
    puts = session.info.get(_IN_SAVEPOINTS)
    if puts is not None and puts.has_committed and savepoint is None:
        puts.waiting.add(put)


def _close(reference: ref[Session]) -> None:
    """Raise only after the close; an error in a listener would skip the other listeners."""
    if (session := reference()) is None:
        return
    if session.new or session.deleted or session.dirty:
        _on_change(session)
    watch: _Watch = getattr(session, _WATCH)
    lost = watch.lost = []
    try:
        type(session).close(session)
    finally:
        watch.lost = None
    if lost and (puts := session.info.get(_IN_SAVEPOINTS)) and puts.discarded:
        raise NoTransaction(puts.describe_discarded())
    if lost:
        raise NoTransaction("\n".join(put.describe() for put in lost))


def _close_async(reference: ref[AsyncSession], session: Session) -> Coroutine[Any, Any, None]:
    """Look for an exception now: `async with` runs the coroutine in a task that sees none."""
    getattr(session, _WATCH).forget_if_failed(sys.exception())
    awaited = reference()
    return greenlet_spawn(session.close) if awaited is None else type(awaited).close(awaited)


async def _current_exception() -> BaseException | None:
    return sys.exception()


def _calling_line() -> str:
    """Return the file and line of the application's put, for the error message."""
    for frame, line in walk_stack(inspect.currentframe()):
        module = str(frame.f_globals.get("__name__"))
        if module == "asyncio.events":  # a coroutine in a task of its own, as with `gather`
            break
        if not module.startswith("postroom."):
            return f"{frame.f_code.co_filename}:{line}"
    return "an unknown line"


# Listeners


def _forget(session: Session) -> None:
    if (watch := getattr(session, _WATCH, None)) is not None:
        watch.forget()


@event.listens_for(Session, "after_begin")
def _on_begin(session: Session, transaction: SessionTransaction, connection: Connection) -> None:
    if hasattr(session, _COMMIT) and not transaction.nested:
        _, _, _, is_own = transaction._connections[connection]  # noqa: SLF001
        if is_own:
            setattr(connection, _SESSION, ref(session))
        setattr(connection, _USER, ref(session))
        event.listen(connection, "after_cursor_execute", _on_statement, named=True)


def _on_statement(*, conn: Connection, cursor: Any, context: Any, **_: object) -> None:
    session = getattr(conn, _USER)()
    if session is None or context is None or context.execution_options.get(INTERNAL):
        return
    if context.is_crud or (cursor.description is None and cursor.rowcount > 0):
        _on_change(session)


def _on_change(session: Session) -> None:
    """A put beside other changes shares their fate, so a close is an ordinary way to drop both."""
    if (commit := vars(session).pop(_COMMIT, None)) is not None:
        commit.logs_late_puts = False
        _forget(session)


@event.listens_for(Session, "before_commit")
def _on_committing(session: Session) -> None:
    """A commit that fails raises its own error."""
    if hasattr(session, _WATCH) and not session.in_nested_transaction():
        _forget(session)


@event.listens_for(Session, "after_commit")
def _on_commit(session: Session) -> None:
    if not session.in_nested_transaction():
        _forget(session)
        setattr(session, _COMMIT, LastCommit(logs_late_puts=True))
        if (puts := session.info.get(_IN_SAVEPOINTS)) is not None:
            puts.has_committed = True
            puts.waiting.clear()


@event.listens_for(Session, "after_rollback")
def _on_rollback(session: Session) -> None:
    if (watch := getattr(session, _WATCH, None)) is not None:
        watch.forget(session.get_nested_transaction())


@event.listens_for(Session, "after_transaction_end")
def _on_end(session: Session, transaction: SessionTransaction) -> None:
    watch = getattr(session, _WATCH, None)
    if watch is None or transaction.parent is not None:
        return
    if (puts := session.info.get(_IN_SAVEPOINTS)) is not None:
        puts.discarded |= puts.waiting
        puts.waiting.clear()
    if not watch.calls:
        return
    for _, _, owns_transaction, _ in transaction._connections.values():  # noqa: SLF001
        if not owns_transaction:  # the rows are still there, for the connection's owner to commit
            watch.forget()
    watch.close()
