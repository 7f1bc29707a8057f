"""Batch handlers, which take many events at once."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import update_wrapper
from typing import Any, Generic, TypeVar

from postroom.connections import AsyncConnection, SyncConnection
from postroom.consumer.context import AsyncContext, Context
from postroom.consumer.handlers import require_context

S = TypeVar("S", bound=SyncConnection)
A = TypeVar("A", bound=AsyncConnection)


@dataclass(frozen=True, slots=True, kw_only=True)
class BatchContext(Generic[S]):
    """The open transaction and the messages, for a sync batch handler."""

    connection: S
    """The connection whose transaction commits all effects together with the inbox rows."""
    each: Sequence[Context[S]]
    """One context per event, in the same order, with its message, `idempotency_key` and `put`."""


@dataclass(frozen=True, slots=True, kw_only=True)
class AsyncBatchContext(Generic[A]):
    """The open transaction and the messages, for an async batch handler."""

    connection: A
    """The connection whose transaction commits all effects together with the inbox rows."""
    each: Sequence[AsyncContext[A]]
    """One context per event, in the same order, with its message, `idempotency_key` and `put`."""


class ForMany:
    """Wraps a batch handler so that it can also be called with a single event."""

    def __init__(self, handler: Callable[[Any, Any], Any]) -> None:
        """Wrap a sync or async handler, and copy its metadata."""
        require_context(handler)
        update_wrapper(self, handler)
        self._handler = handler

    def __call__(self, event: object, context: Any) -> Any:
        """Handle one event, as a batch of one."""
        return self.together([event], [context])

    def together(self, events: Sequence[object], contexts: Sequence[Any]) -> Any:
        """Handle a batch of events."""
        kind = BatchContext if isinstance(contexts[0], Context) else AsyncBatchContext
        return self._handler(events, kind(connection=contexts[0].connection, each=contexts))
