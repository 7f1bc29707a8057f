"""Tell the application's code around a commit from the wait for the database.

Few clients report whether a statement is running, so this reads the transaction's stack. In doubt
it answers that the database is slow, which ends no attempt.

After the handler has returned, these count towards its limits: SQLAlchemy's listeners, the code
after the `yield` of the user's own `begin`, and hooks that run after the commit. A statement that
such a `begin` runs is part of the commit, and does not count. If a listener passes the limit but
returns before it is interrupted, the commit is awaited and the attempt succeeds.
"""

import asyncio
import dis
from contextlib import suppress
from threading import Thread
from types import FrameType
from typing import Any

from postroom.connections.detect import CLIENT_PACKAGES, client_name
from postroom.connections.handlers.interrupts import is_in_commit_hook, roll_back_from_outside
from postroom.consumer.scope import ContextScope
from postroom.process.frames import coroutine_frames, frames_from, module_of, thread_frames

_FORWARDING_PACKAGES = {"asyncio", "concurrent", "contextlib", "threading"}
_CLIENT_METHODS = {"commit", "execute", "__exit__", "__aexit__"}


def is_in_application(scope: ContextScope) -> bool:
    """Return True if the transaction of a handler that has returned runs the application's code."""
    joined = scope.joined
    if joined is None:
        return False
    if is_in_commit_hook(joined):
        return True
    with suppress(Exception):  # another thread is running these frames
        frames = _frames_of(scope.runner)
        connection_class: type = type(joined.connection)
        is_own_client = client_name(connection_class) == "own"
        return _is_in_listener(frames) or _is_in_begin(frames, is_own_client=is_own_client)
    return False


def roll_back_if_in_listener(scope: ContextScope) -> None:
    """Release the locks of an abandoned commit, or not even its failure could be recorded."""
    joined, runner = scope.joined, scope.runner
    if joined is None or not _is_in_listener(_frames_of(runner)):
        return
    scope.joined = None  # once is enough
    if isinstance(runner, asyncio.Task):
        _committing_task(runner).cancel()
    else:
        Thread(target=roll_back_from_outside, args=(joined.connection,), daemon=True).start()


def _package_of(frame: FrameType) -> str:
    return module_of(frame).partition(".")[0]


def _frames_of(runner: object) -> list[FrameType]:
    """Return the frames of a thread or task, the innermost first."""
    if not isinstance(runner, asyncio.Task):
        return thread_frames(runner) if isinstance(runner, int) else []
    task = _committing_task(runner)
    for value in _variables_of_sqlalchemy(task):
        if hasattr(type(value), "gr_frame"):  # it calls listeners in a greenlet
            return frames_from(value.gr_frame) + coroutine_frames(task)
    return coroutine_frames(task)


def _committing_task(task: asyncio.Task[Any]) -> asyncio.Task[Any]:
    """SQLAlchemy shields the commit in a task of its own."""
    values = _variables_of_sqlalchemy(task)
    return next((value for value in values if isinstance(value, asyncio.Task)), task)


def _variables_of_sqlalchemy(task: asyncio.Task[Any]) -> list[Any]:
    frames = (frame for frame in coroutine_frames(task) if _package_of(frame) == "sqlalchemy")
    return [value for frame in frames for value in frame.f_locals.values()]


def _is_in_listener(frames: list[FrameType]) -> bool:
    """Return whether an event of SQLAlchemy has called a function that is not Postroom's."""
    callee = "postroom"
    for frame in frames:
        if _package_of(frame) != "sqlalchemy":
            callee = _package_of(frame)
        elif module_of(frame).startswith("sqlalchemy.event.") and callee != "postroom":
            return True
    return False


def _is_in_begin(frames: list[FrameType], *, is_own_client: bool) -> bool:
    """Return whether a hand-written `begin` runs anything but a call of the database's client."""
    own_frames: list[FrameType] = []
    for frame in frames:
        package = _package_of(frame)
        if package == "postroom":
            break
        if package in CLIENT_PACKAGES or module_of(frame).startswith("django.db."):
            return False
        if package not in _FORWARDING_PACKAGES:
            own_frames.append(frame)
    # A client in C has no frame, and the frames of an unknown client look like the application's.
    callers = own_frames if is_own_client else own_frames[:1]
    return bool(callers) and not any(map(_may_call_client, callers))


def _may_call_client(frame: FrameType) -> bool:
    """Return whether the function, or its current line, could be committing."""
    if frame.f_code.co_name == "commit":
        return True
    for instruction in dis.get_instructions(frame.f_code):
        if instruction.positions and instruction.positions.lineno == frame.f_lineno:
            is_with_statement = instruction.opname == "WITH_EXCEPT_START"
            if is_with_statement or str(instruction.argval).lower() in _CLIENT_METHODS:
                return True
    return False
