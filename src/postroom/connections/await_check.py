"""Notice a write that was called without `await`; Python only issues a warning.

In a handler, or a SQLAlchemy hook before its commit, it fails the attempt. Elsewhere it is logged,
and the commit fails: clients other than SQLAlchemy have no hook for that, so they are closed.
"""

import asyncio
import socket
import sys
import threading
from collections.abc import Callable, Coroutine, Iterable
from contextlib import suppress
from contextvars import ContextVar, Token
from functools import lru_cache, update_wrapper
from types import FunctionType, MethodType
from typing import Any, NamedTuple, Self, cast

from postroom._internal.logs import get_logger
from postroom.connections.detect import client_name, unwrapped

_log = get_logger("postroom.outbox")
_current = ContextVar["AwaitCheck | None"]("postroom_await_check", default=None)
_NOT_AWAITED = "%s() at %s:%d was never awaited and wrote nothing; add `await`"
_NOT_AWAITED_BEFORE_COMMIT = (
    "%s() at %s:%d was not awaited before the commit, so nothing was committed; add `await`, or in "
    "a listener use app.put(session, ...), which needs none"
)
_FORWARDING_MODULES = frozenset(
    {
        "postroom.app.postroom",
        "postroom.consumer.contexts",
        "postroom.consumer.handler_functions",
        "postroom.tasks.task",
        "postroom.tasks.declaring",
    }
)
"""Their callers are the ones that must await."""


def must_await[F: Callable[..., Coroutine[Any, Any, Any]]](method: F) -> F:
    """Report the call site if a coroutine of this method never starts."""
    return cast("F", _Method(method))


class _Call:
    __slots__ = ("arguments", "caller", "site")

    def __init__(self, site: tuple[str, str, int], arguments: tuple[object, ...]) -> None:
        self.site: tuple[str, str, int] | None = site
        """The method, file and line; None once the call has started or was reported."""
        self.arguments = arguments
        self.caller: int | None = None
        """The hash of the calling task or thread, unless an `AwaitCheck` covers the call."""

    def __del__(self) -> None:
        if self.site is None:
            return
        _log.error(_NOT_AWAITED, *self.site)
        # The garbage collector can run anywhere, and a session belongs to one task.
        if self.caller != hash(running_task_or_thread()):
            return
        # A bound outbox has the connection; the others take it as their first argument.
        writer, *others = self.arguments
        connection = unwrapped(getattr(writer, "_connection", others[0] if others else None))
        if is_sqlalchemy(connection):
            from postroom.connections.sqlalchemy.sessions import refuse_commit

            refuse_commit(connection, _NOT_AWAITED_BEFORE_COMMIT % self.site)
        else:
            with suppress(Exception):  # it is closed already, or back in asyncpg's pool
                _close_if_in_transaction(connection)


def _close_if_in_transaction(connection: Any) -> None:
    match client_name(connection.__class__):
        case "asyncpg" if connection.is_in_transaction():
            connection.terminate()
        case "psycopg, awaited" if connection.pgconn.transaction_status:
            # Its blocks would end without an error if it knew that it is closed.
            with socket.socket(fileno=socket.dup(connection.fileno())) as duplicate:
                duplicate.shutdown(socket.SHUT_RDWR)
        case "asyncmy" | "aiomysql" if connection.get_transaction_status():
            connection.close()
        case "aiosqlite" if connection.in_transaction:
            # At once, so that it precedes the commit; after `stop`, a `close` would never return.
            asyncio.create_task(connection.close(), eager_start=True)  # noqa: RUF006 - its thread has it


class _Failure(NamedTuple):
    call: _Call
    error: Exception
    task: asyncio.Task[Any] | None


class AwaitCheck:
    """Collects the `must_await` calls of a handler, which runs in its `with` block."""

    __slots__ = ("__weakref__", "failures", "token", "unfinished")

    def __init__(self) -> None:
        self.unfinished: dict[_Call, Coroutine[Any, Any, Any]] = {}
        self.failures: list[_Failure] = []
        self.token: Token[AwaitCheck | None] | None = None
        """None outside the block: a task that outlives the handler still sees this object."""

    def __enter__(self) -> Self:
        """Start collecting."""
        self.token = _current.set(self)
        return self

    def __exit__(self, *_: object) -> None:
        """Stop collecting."""
        token, self.token = self.token, None
        self.unfinished.clear()
        self.failures.clear()
        if token is not None:
            _current.reset(token)

    def add(self, call: _Call, coroutine: Coroutine[Any, Any, Any]) -> None:
        """Collect a call that has not started yet."""
        self.unfinished[call] = coroutine

    def require_started(self, calls: Iterable[_Call] | None = None) -> None:
        """Raise TypeError if one of the calls, by default of all, has not started."""
        sites = []
        for call in list(self.unfinished) if calls is None else calls:
            if call.site is not None:
                sites.append(call.site)
                call.site = None
                self.unfinished.pop(call).close()
        if sites:
            raise TypeError(_NOT_AWAITED % sites[0])

    async def finish(self, target: object) -> None:
        """Wait for other tasks' calls on this connection or context; raise if a call is lost.

        Calls on other connections are not waited for, because they may need the handler's locks.
        """
        if not (self.unfinished or self.failures):
            return

        def started_on_target(call: _Call) -> bool:
            return call.site is None and any(argument is target for argument in call.arguments)

        calls = list(self.unfinished)
        failed_before_return = len(self.failures)
        await asyncio.sleep(0)  # a call that was given to a task starts now
        while any(map(started_on_target, list(self.unfinished))):  # noqa: ASYNC110 - rare
            await asyncio.sleep(0.001)
        self.require_started(calls)
        for index, (call, error, task) in enumerate(self.failures):
            # asyncio has no public way to tell that nobody has read a task's exception.
            if task is not None and cast("Any", task)._log_traceback:  # noqa: SLF001
                task.result()
            if index >= failed_before_return and started_on_target(call):
                raise error


class HookAwaitCheck(AwaitCheck):
    """Collects the calls that a transaction makes outside its handlers, as in commit hooks.

    Only SQLAlchemy lets it refuse the commit after the last hook.
    """

    __slots__ = ("_callers", "_owner", "_remove_check", "_sites", "connection")

    def __init__(self, owner: object) -> None:
        """`owner` is the transaction's task or thread."""
        super().__init__()
        self.connection: object = None
        self._owner = owner
        self._callers: dict[_Call, object] = {}
        self._sites: dict[_Call, tuple[str, str, int]] = {}
        self._remove_check: Callable[[], None] | None = None

    def __exit__(self, *_: object) -> None:
        """Stop collecting."""
        super().__exit__()
        self.connection = self._owner = None
        self._callers.clear()
        self._sites.clear()
        remove_check, self._remove_check = self._remove_check, None
        if remove_check is not None:
            remove_check()

    def add(self, call: _Call, coroutine: Coroutine[Any, Any, Any]) -> None:
        """Collect a call of the transaction's own task or thread, or of a listener."""
        caller = running_task_or_thread()
        # `async_sessionmaker.begin` commits in another task; its listeners run in a greenlet.
        if call.site is None or not (caller == self._owner or _in_greenlet()):
            return
        connection = unwrapped(self.connection)
        if not is_sqlalchemy(connection):
            return
        from postroom.connections.sqlalchemy.sessions import check_commit

        super().add(call, coroutine)
        self._callers[call] = caller
        self._sites[call] = call.site
        if self._remove_check is None:  # only now, because few transactions have such a call
            self._remove_check = check_commit(connection, self._require_finished)

    def _require_finished(self) -> None:
        failed_in_tasks = [call for call, _, task in self.failures if task != self._callers[call]]
        lost = [*self.unfinished, *failed_in_tasks]
        with suppress(TypeError):  # this closes the calls, so that no task starts them later
            self.require_started()
        if lost:
            raise TypeError(_NOT_AWAITED_BEFORE_COMMIT % self._sites[lost[0]])


def current_check() -> AwaitCheck | None:
    """Return the check of the handler in whose context the caller runs."""
    return _current.get()


def is_in_handler() -> bool:
    """Return False in `begin` and its listeners, which set up each transaction anew."""
    run = current_check()
    return run is not None and not isinstance(run, HookAwaitCheck)


def _in_greenlet() -> bool:
    greenlet = sys.modules.get("greenlet")
    return greenlet is not None and greenlet.getcurrent().parent is not None


def is_sqlalchemy(connection: object) -> bool:
    """Return whether it is a session or connection of SQLAlchemy, without importing that."""
    cls: type = type(connection)
    return _is_sqlalchemy_class(cls)


@lru_cache(maxsize=64)
def _is_sqlalchemy_class(cls: type) -> bool:
    return any(base.__module__.startswith("sqlalchemy.") for base in cls.__mro__)


def running_task_or_thread() -> object:
    """Return a value that identifies the caller's task or, outside an event loop, its thread."""
    try:
        return asyncio.current_task() or threading.get_ident()
    except RuntimeError:
        return threading.get_ident()


class _Method:
    """A proxy, so that `inspect` and `unittest.mock` still see a coroutine function."""

    __class__: Any = property(lambda _: FunctionType)

    def __init__(self, method: Callable[..., Coroutine[Any, Any, Any]]) -> None:
        self._method = method
        self._public_name = method.__qualname__.replace("._", ".")
        update_wrapper(self, method)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._method, name)

    def __get__(self, instance: object, owner: type | None = None) -> Any:
        return self if instance is None else MethodType(self, instance)

    def __call__(self, /, *args: Any, **kwargs: Any) -> Coroutine[Any, Any, Any]:
        name, caller = self._public_name, sys._getframe(1)  # noqa: SLF001
        while caller.f_globals.get("__name__") in _FORWARDING_MODULES and caller.f_back:
            caller = caller.f_back
        call = _Call((name, caller.f_code.co_filename, caller.f_lineno), args)
        # A handler's context names its check, because a thread may lack the context variable.
        check = getattr(args[0], "_await_check", None)
        if check is None or check.token is None:
            check = _current.get()
        coroutine = self._run(call, kwargs, check)
        cast("Any", coroutine).__qualname__ = name
        if check is not None and check.token is not None:
            check.add(call, coroutine)
        else:
            call.caller = hash(running_task_or_thread())
        return coroutine

    async def _run(self, call: _Call, kwargs: dict[str, Any], check: AwaitCheck | None) -> Any:
        call.site = None
        try:
            return await self._method(*call.arguments, **kwargs)
        except Exception as error:
            if check is not None and call in check.unfinished:
                with suppress(RuntimeError):  # no asyncio loop runs this coroutine
                    check.failures.append(_Failure(call, error, asyncio.current_task()))
            raise
        finally:
            if check is not None:
                check.unfinished.pop(call, None)
