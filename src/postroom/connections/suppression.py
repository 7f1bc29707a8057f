"""Find out whether a `begin` can hide a failed commit, which no probe can provoke.

One commit is traced, and the source of the functions that take part is searched for code that
catches errors. A wrong yes only costs time: each commit is then confirmed by a second transaction.
"""

import ast
import dis
import inspect
import sys
from collections.abc import Callable, Iterator
from contextlib import AbstractAsyncContextManager, suppress
from functools import cache, partial
from types import CodeType, FrameType
from typing import Any, TypeVar

from postroom._tasks import each_step_through
from postroom.connections.at_once import Awaited

T = TypeVar("T")

SUPPRESSED = "the commit failed, and `begin` suppressed the error; let `begin` raise it"
_EXITS = ("__exit__", "__aexit__")
_TRUSTED = sys.stdlib_module_names | {
    *("postroom", "sqlalchemy", "django", "psycopg", "psycopg2", "psycopg_pool", "asyncpg"),
    *("aiosqlite", "pymysql", "MySQLdb", "aiomysql", "asyncmy"),
}
"""Packages that raise the errors of a commit."""


class CommitInspector:
    """Inspects the first commit of one `begin`."""

    def __init__(self) -> None:
        self.may_hide_errors = False
        self._inspected = False

    def wrap(self, block: AbstractAsyncContextManager[T]) -> AbstractAsyncContextManager[T]:
        """Return a block to use instead; `may_hide_errors` is known once that has committed."""
        return block if self._inspected else _WithExit(block, partial(self._exit, block))

    async def _exit(self, block: AbstractAsyncContextManager[Any], *error: Any) -> bool | None:
        if error[0] is not None:
            return await block.__aexit__(*error)
        if isinstance(code := exit_code(block), CodeType):
            self.may_hide_errors |= _hides(code)
        await each_step_through(self._traced, block.__aexit__(*error))
        self._inspected = True
        return None

    def _traced(self, step: Callable[[Any], T], value: object) -> T:
        if sys.getprofile() is not None:  # a profiler that is written in C cannot be restored
            return step(value)
        sys.setprofile(partial(self._on_call, inspect.currentframe()))
        try:
            return step(value)
        finally:
            sys.setprofile(None)

    def _on_call(self, root: FrameType | None, frame: FrameType, event: str, function: Any) -> None:
        if event not in ("call", "c_call") or not (stack := _stack(frame, root)):
            return
        user_frames = [caller for caller in stack if _package(caller) not in _TRUSTED]
        name = frame.f_code.co_name if event == "call" else getattr(function, "__name__", "")
        if "commit" in name:
            self.may_hide_errors |= any(_catches_here(caller) for caller in user_frames)
        if frame.f_code is suppress.__exit__.__code__ and event == "call":
            self.may_hide_errors |= _package(stack[1]) == "contextlib"  # in an ExitStack
        elif frame in user_frames and len({_package(caller) for caller in user_frames[1:]}) <= 1:
            # Not the internals of other libraries: tracers, for example, suppress their own errors.
            self.may_hide_errors |= _hides(frame.f_code) or _may_return_true(frame.f_code)


def exit_code(block: object) -> CodeType | type:
    """Return the code that ends this context manager, or its class if that is not Python code."""
    block = block.block if isinstance(block, Awaited) else block
    generator = getattr(block, "gen", None)  # of `contextmanager` and `asynccontextmanager`
    exit_method = getattr(block, "__exit__", None) or getattr(block, "__aexit__", None)
    code = (
        getattr(generator, "gi_code", None)
        or getattr(generator, "ag_code", None)
        or getattr(exit_method, "__code__", None)
    )
    return code if isinstance(code, CodeType) else type(block)


class _WithExit(AbstractAsyncContextManager[T]):
    def __init__(self, block: AbstractAsyncContextManager[T], on_exit: Callable[..., Any]) -> None:
        self._block = block
        self._on_exit = on_exit

    async def __aenter__(self) -> T:
        return await self._block.__aenter__()

    async def __aexit__(self, *error: object) -> bool:
        return bool(await self._on_exit(*error))


def _stack(frame: FrameType | None, root: FrameType | None) -> list[FrameType]:
    """Return the frames that `root` called, innermost first; none in another greenlet."""
    frames: list[FrameType] = []
    while frame is not root:
        if frame is None:
            return []
        frames.append(frame)
        frame = frame.f_back
    return frames


def _package(frame: FrameType) -> str:
    return str(frame.f_globals.get("__name__")).partition(".")[0]


@cache
def _parsed(code: CodeType) -> ast.AST | None:
    try:
        lines, first = inspect.getsourcelines(code)
        # Indented, because a multi-line string may have less indentation than its function.
        tree = ast.parse("if True:\n" + "".join(f" {line}" for line in lines))
    except Exception:  # noqa: BLE001 - there may be no source
        return None
    return ast.increment_lineno(tree, first - 2)


@cache
def _hides(code: CodeType) -> bool:
    """Return whether the function may catch errors of a commit, or of a block that it manages."""
    if (tree := _parsed(code)) is None:
        return any(step.opname == "CHECK_EXC_MATCH" for step in dis.get_instructions(code))
    return any(_commits(node) for statement in _caught(tree) for node in ast.walk(statement))


def _catches_here(frame: FrameType) -> bool:
    tree, line = _parsed(frame.f_code), frame.f_lineno or 0
    return tree is not None and any(
        statement.lineno <= line <= (statement.end_lineno or 0) for statement in _caught(tree)
    )


def _caught(tree: ast.AST) -> Iterator[ast.stmt]:
    """Yield the statements whose errors may not leave the function."""
    for node in ast.walk(tree):
        if isinstance(node, ast.Try | ast.TryStar):
            raises = all(isinstance(handler.body[-1], ast.Raise) for handler in node.handlers)
            if not raises or any(_leaves(part) for part in (*node.handlers, *node.finalbody)):
                yield from node.body
        elif isinstance(node, ast.With) and any("suppress(" in ast.unparse(i) for i in node.items):
            yield from node.body


def _leaves(tree: ast.AST) -> bool:
    return any(isinstance(node, ast.Return | ast.Break | ast.Continue) for node in ast.walk(tree))


def _commits(node: ast.AST) -> bool:
    if isinstance(node, ast.Attribute):
        return node.attr in ("commit", *_EXITS)
    if isinstance(node, ast.Constant):
        return isinstance(node.value, str) and node.value.strip("; ").lower() == "commit"
    return isinstance(node, ast.Yield | ast.YieldFrom)


def _may_return_true(code: CodeType) -> bool:
    """Return whether this is an exit method that may suppress the error of its block."""
    tree = _parsed(code) if code.co_name in _EXITS else None
    returns = [node for node in ast.walk(tree) if isinstance(node, ast.Return)] if tree else []
    results = {ast.unparse(node.value) for node in returns if node.value} - {"None", "False"}
    return any("exit__(" not in result for result in results)
