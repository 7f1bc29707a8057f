"""Let an application set up the threads and sessions of a call without a transaction."""

from collections.abc import Callable
from contextlib import AbstractAsyncContextManager, AbstractContextManager, nullcontext
from typing import TypeVar

B = TypeVar("B")
CallScope = Callable[[], AbstractContextManager[object]]
CallSessions = AbstractAsyncContextManager[CallScope]
"""Surrounds one whole call, and yields the scope of that call's threads."""
_ATTRIBUTE = "_postroom_call_scope"


def with_call_scope(begin: B, scope: CallScope) -> B:
    """Return `begin`, whose consumers then run such handlers in `scope()`."""
    setattr(begin, _ATTRIBUTE, scope)
    return begin


def call_scope_of(begin: object) -> CallScope:
    """Return the scope of `begin`, or one that does nothing."""
    return getattr(begin, _ATTRIBUTE, nullcontext)


def no_call_sessions() -> CallSessions:
    """Return the block for an application that has no scoped session."""
    return nullcontext(nullcontext)


def call_sessions_of(begin: object) -> Callable[[], CallSessions] | None:
    """Return the sessions of the application whose method `begin` is, if it is one."""
    return getattr(getattr(begin, "__self__", None), "_call_sessions", None)
