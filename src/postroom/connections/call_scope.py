"""Let a framework's `begin` set up the thread of a handler that has no transaction."""

from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from typing import TypeVar

B = TypeVar("B")
CallScope = Callable[[], AbstractContextManager[object]]
_ATTRIBUTE = "_postroom_call_scope"


def with_call_scope(begin: B, scope: CallScope) -> B:
    """Return `begin`, whose consumers then run such handlers in `scope()`."""
    setattr(begin, _ATTRIBUTE, scope)
    return begin


def call_scope_of(begin: object) -> CallScope:
    """Return the scope of `begin`, or one that does nothing."""
    return getattr(begin, _ATTRIBUTE, nullcontext)
