"""Let an integration set up the scope of a handler without a transaction.

With a scoped session of SQLAlchemy, successive `context.run_sync` functions share a session, so
objects that one loads stay attached in the next. If a function raises, its changes are discarded.
If it has only read, its transaction ends, which frees the connection and any locks. These sessions,
and those used in `asyncio.to_thread`, are closed when the handler ends.
"""

import threading
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager, AbstractContextManager, nullcontext
from functools import singledispatch
from typing import Any
from weakref import WeakKeyDictionary

CallScope = Callable[[], AbstractContextManager[object]]
"""Surrounds a sync handler, or a function of `run_sync`, in its thread."""
CallSessions = AbstractAsyncContextManager[CallScope]
"""Surrounds one whole call, and yields the scope of that call's threads."""
OpenCall = Callable[[bool], CallSessions]
"""Takes whether the handler is async; if not, the block may only yield a scope for all calls."""
_ATTRIBUTE = "_call_sessions"
opened_by = WeakKeyDictionary[Any, int]()
"""The connections of Django and SQLAlchemy that handlers have opened, each with its thread."""


def note_own_connection(connection: Any, **_: object) -> None:
    """Record that this thread has opened the connection; Django's signal calls it too."""
    opened_by[connection] = threading.get_ident()


def with_call_scope[B](begin: B, open_call: OpenCall) -> B:
    """Return `begin`, whose consumers then run such handlers in the block of `open_call`."""
    setattr(begin, _ATTRIBUTE, open_call)
    return begin


def no_call_sessions(_awaited: bool) -> CallSessions:
    """Return the block for an application that has no sessions."""
    return nullcontext(nullcontext)


def call_sessions_of(begin: object) -> OpenCall | None:
    """Return the scope of `begin`, or of the application whose method it is."""
    return scope_of(getattr(begin, "__self__", begin))


@singledispatch
def scope_of(owner: object) -> OpenCall | None:
    """Return what `with_call_scope` has set; an application class registers its own lookup."""
    return getattr(owner, _ATTRIBUTE, None)
