"""Find out whether a `begin` can hide a failed commit, which no probe can provoke.

One commit is traced, and the source of the functions that take part is searched for code that
catches errors. A false positive only costs time: a second transaction then confirms each commit.
"""

import inspect
import re
import sys
import threading
from collections.abc import Callable, Container, Iterator
from contextlib import AbstractAsyncContextManager, contextmanager, suppress
from contextvars import ContextVar
from functools import partial
from types import CodeType, FrameType
from typing import Any, TypeVar
from weakref import WeakKeyDictionary

from postroom.connections.at_once import Awaited
from postroom.connections.caught_errors import (
    catches_at,
    hides_commit,
    is_suppressing_exit,
    named_functions,
)

T = TypeVar("T")

SUPPRESSED = "the commit failed, and `begin` suppressed the error; let `begin` raise it"
_DATABASE_CALL = re.compile("commit|execute|^flush$|^query$")
_CLIENTS = {
    *("sqlalchemy", "django", "psycopg", "psycopg2", "psycopg_pool", "asyncpg", "sqlite3"),
    *("aiosqlite", "pymysql", "MySQLdb", "aiomysql", "asyncmy", "pyodbc", "pymssql", "aioodbc"),
}
_TRUSTED = {"postroom", "sentry_sdk", *_CLIENTS, *sys.stdlib_module_names}
"""Packages that raise the errors of a commit."""
_current = ContextVar["_Trace | None"]("postroom_commit_trace", default=None)
"""Inherited by the tasks and greenlets that a commit starts."""
_tracing_threads: list[int] = []


class CommitInspector:
    """Inspects the first commit of one `begin`."""

    def __init__(self, *, enabled: bool = True) -> None:
        self.suppressed_by: str | None = None
        """Names the function that may catch the error of a commit."""
        self._done = not enabled

    def wrap(self, block: AbstractAsyncContextManager[T]) -> AbstractAsyncContextManager[T]:
        """Return a block to use instead; `suppressed_by` is known once that has committed."""
        return block if self._done else _WithExit(block, partial(self._exit, block))

    async def _exit(self, block: AbstractAsyncContextManager[Any], *error: Any) -> bool | None:
        if error[0] is not None:
            return await block.__aexit__(*error)
        with _tracing() as trace:
            await block.__aexit__(*error)
        code = _exit_function(block)
        suspect = code if code and hides_commit(code) else trace.suspect()
        if suspect is not None:
            place = f"{suspect.co_filename}:{suspect.co_firstlineno}"
            self.suppressed_by = f"{suspect.co_qualname} ({place})"
        self._done = True
        return None


_inspectors = WeakKeyDictionary[object, dict[str, CommitInspector]]()


def inspector_for(begin: Any) -> CommitInspector:
    """Return the inspector of this `begin`, for callers that pass it with every message."""
    # Bound methods and lambdas are new objects in each call.
    name = getattr(begin, "__name__", "")
    owner = begin.__code__ if name == "<lambda>" else getattr(begin, "__self__", begin)
    try:
        return _inspectors.setdefault(owner, {}).setdefault(name, CommitInspector())
    except TypeError:  # not usable as a weak key, so every commit is inspected
        return CommitInspector()


class _Trace:
    """The user's functions that ran during one commit."""

    def __init__(self) -> None:
        self.callers = set(_stack(inspect.currentframe(), ()))
        self._functions: dict[CodeType, dict[str, Any]] = {}
        self._database_calls: list[tuple[CodeType, int]] = []
        """The lines through which a database client was called."""
        self._open_blocks: list[int] = []
        """For each open `suppress` block, the number of database calls before it."""
        self._suppressing: list[CodeType] = []

    def record(self, frame: FrameType, builtin: Any) -> None:
        """Record that the frame has started, or that it calls this built-in function."""
        stack = _stack(frame, self.callers)
        user_frames = [caller for caller in stack if _package(caller.f_globals) not in _TRUSTED]
        if not user_frames:
            return
        code, package = frame.f_code, _package(frame.f_globals)
        if builtin is not None:
            package = type(builtin.__self__).__module__.partition(".")[0]
        if package in _CLIENTS:
            if _DATABASE_CALL.search(code.co_name if builtin is None else builtin.__name__):
                self._database_calls += [(user.f_code, user.f_lineno or 0) for user in user_frames]
        elif builtin is not None:
            return
        elif code is suppress.__enter__.__code__:
            self._open_blocks.append(len(self._database_calls))
        elif code is suppress.__exit__.__code__:
            before = self._open_blocks.pop() if self._open_blocks else -1
            opened_by_user = (
                stack[1] is user_frames[0] or _package(stack[1].f_globals) == "contextlib"
            )
            if opened_by_user and before < len(self._database_calls):
                self._suppressing.append(user_frames[0].f_code)
        elif (
            frame is user_frames[0]
            and len({_package(user.f_globals) for user in user_frames[1:]}) <= 1
        ):
            # Not the internals of other libraries: tracers, for example, suppress their own errors.
            self._functions[code] = frame.f_globals

    def suspect(self) -> CodeType | None:
        """Return a function that may catch the error of a commit."""
        suspects = [code for code, line in self._database_calls if catches_at(code, line)]
        suspects += self._suppressing
        # A later commit may take another branch, so the functions that these name count too.
        pending, seen = list(self._functions.items()), set(self._functions)
        own = _package(pending[0][1]) if pending else ""
        for code, namespace in pending:
            if hides_commit(code) or is_suppressing_exit(code):
                suspects.append(code)
            for function in named_functions(code, namespace) if _package(namespace) == own else ():
                if function.__code__ not in seen and _package(function.__globals__) not in _TRUSTED:
                    seen.add(function.__code__)
                    pending.append((function.__code__, function.__globals__))
        return next(iter(suspects), None)


@contextmanager
def _tracing() -> Iterator[_Trace]:
    trace, thread = _Trace(), threading.get_ident()
    token = _current.set(trace)
    _tracing_threads.append(thread)
    if sys.getprofile() is None:  # a profiler that is written in C could not be restored
        sys.setprofile(_on_event)
    try:
        yield trace
    finally:
        _current.reset(token)
        trace.callers.clear()
        _tracing_threads.remove(thread)
        if thread not in _tracing_threads and sys.getprofile() is _on_event:
            sys.setprofile(None)


def _on_event(frame: FrameType, event: str, argument: Any) -> None:
    if event in ("call", "c_call") and (trace := _current.get()) is not None:
        with suppress(Exception):  # it would be raised in the traced code
            trace.record(frame, argument if event == "c_call" else None)


def _exit_function(block: object) -> CodeType | None:
    """Return the code that ends this context manager; None if that is not Python code."""
    block = block.block if isinstance(block, Awaited) else block
    generator = getattr(block, "gen", None)  # of `contextmanager` and `asynccontextmanager`
    exit_method = getattr(block, "__exit__", None) or getattr(block, "__aexit__", None)
    code = (
        getattr(generator, "gi_code", None)
        or getattr(generator, "ag_code", None)
        or getattr(exit_method, "__code__", None)
    )
    return code if isinstance(code, CodeType) else None


class _WithExit(AbstractAsyncContextManager[T]):
    def __init__(self, block: AbstractAsyncContextManager[T], on_exit: Callable[..., Any]) -> None:
        self._block = block
        self._on_exit = on_exit

    async def __aenter__(self) -> T:
        return await self._block.__aenter__()

    async def __aexit__(self, *error: object) -> bool:
        return bool(await self._on_exit(*error))


def _stack(frame: FrameType | None, until: Container[FrameType]) -> list[FrameType]:
    """Return the frame and its callers, innermost first."""
    frames: list[FrameType] = []
    while frame is not None and frame not in until:
        frames.append(frame)
        frame = frame.f_back
    return frames


def _package(namespace: dict[str, Any]) -> str:
    return str(namespace.get("__name__")).partition(".")[0]
