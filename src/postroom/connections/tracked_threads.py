"""Record which handler a pool's thread works for, so that it can be stopped with that handler."""

import sys
import threading
import traceback
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from contextvars import Context, copy_context
from types import FrameType
from typing import ParamSpec, TypeVar

from postroom.connections.await_check import AwaitCheck, check_of_context, current_check

P = ParamSpec("P")
T = TypeVar("T")

_SESSION_VARIABLES = ("postroom_own_sessions", "postroom_used_sessions")
"""The context variables of `postroom.sessions`, a higher layer that needs SQLAlchemy."""
working_for: dict[int, AwaitCheck] = {}
"""By thread id: the check of a handler's scope, which identifies the handler in its context."""


def threads_working_for(check: AwaitCheck) -> set[int]:
    """Return the ids of the pool threads that are running a function of this handler."""
    threads = {thread for thread, owner in working_for.copy().items() if owner is check}
    by_thread = sys._current_frames()  # noqa: SLF001 - documented
    # A frame that refers to itself would keep its callers' variables until a collection.
    by_thread.pop(threading.get_ident(), None)
    for thread, innermost in by_thread.items():
        for frame, _ in traceback.walk_stack(innermost):
            context = _context_run_by(frame)
            if isinstance(context, Context) and check_of_context(context) is check:
                threads.add(thread)
    return threads


def _context_run_by(frame: FrameType) -> object:
    """Read the pools that Postroom does not own: AnyIO's, and a web server's default executor."""
    if frame.f_code.co_name not in {"run", "_run_job"}:  # the second from AnyIO 4.17
        return None
    module = frame.f_globals.get("__name__")
    if module == "anyio._backends._asyncio":
        worker = frame.f_locals.get("self")
        # In older versions, an idle worker keeps the context of its last function.
        is_idle = worker in tuple(getattr(worker, "idle_workers", ()))
        return None if is_idle else frame.f_locals.get("context")
    if module == "concurrent.futures.thread":
        item = frame.f_locals.get("self")
        # `to_thread` submits `partial(context.run, ...)`; Python 3.14 keeps it in `task`.
        function = getattr(item, "fn", None) or getattr(item, "task", [None])[0]
        return getattr(getattr(function, "func", None), "__self__", None)
    return None


def _release_django_connections() -> None:
    """Close this thread's lost and pooled connections; Django does that only after a request."""
    if not sys.modules["django.conf"].settings.configured:
        return
    for connection in sys.modules["django.db"].connections.all(initialized_only=True):
        # A new connection would hide the loss of an open transaction.
        if connection.connection is None or connection.in_atomic_block or not connection.autocommit:
            continue
        is_lost = connection.errors_occurred and not connection.is_usable()
        if is_lost or connection.settings_dict["OPTIONS"].get("pool"):
            with suppress(Exception):
                connection.close()


class TrackingExecutor(ThreadPoolExecutor):
    """Runs the functions of `run_in_executor` and of Django's `sync_to_async`."""

    is_used = False
    is_shared = True
    """False if it serves one call, which ends its connections itself."""

    def submit(self, fn: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> Future[T]:
        """Run the function in a thread."""
        self.is_used = True
        check = current_check()
        if check is None:
            return super().submit(fn, *args, **kwargs)

        # `run_in_executor` passes no context. A full copy would also change the ids of the
        # function's puts, and share the application's own variables between threads.
        context = copy_context()
        inherited = [variable for variable in context if variable.name in _SESSION_VARIABLES]

        def tracked() -> T:
            tokens = [variable.set(context[variable]) for variable in inherited]
            working_for[threading.get_ident()] = check
            try:
                return fn(*args, **kwargs)
            finally:
                if self.is_shared and "django.db" in sys.modules:
                    with suppress(Exception):  # must not turn a success into a failure
                        _release_django_connections()
                working_for.pop(threading.get_ident(), None)
                for token in tokens:
                    token.var.reset(token)

        return super().submit(tracked)
