"""Run handlers: sync functions in threads, coroutine functions on the event loop.

This module holds what differs between the two. The shared logic is written once, as a coroutine.
For sync handlers, `at_once` runs that coroutine in one thread, from the first statement to the
commit.
"""

from collections.abc import Callable, Coroutine
from contextlib import AbstractAsyncContextManager
from typing import Any, Protocol, TypeVar

from postroom.connections.at_once import Awaited, at_once
from postroom.connections.joined import Joined, joined, joined_async
from postroom.consumer.applying import tasks
from postroom.consumer.applying.threads import HandlerThreads, guard
from postroom.consumer.context import AsyncContext, Context
from postroom.consumer.declaration import Declaration
from postroom.consumer.handlers import Handler, is_async, require_run
from postroom.consumer.timeouts import Timeout
from postroom.errors import SettingsError
from postroom.message import Message
from postroom.outbox import Outbox, SyncOutbox

T = TypeVar("T")


class Way(Protocol):
    """Executes the handlers of one consumer, and builds their contexts."""

    async def run(self, work: Callable[[], Coroutine[Any, Any, T]]) -> T:
        """Run `work`, which may await only the handlers and their transaction."""
        ...

    def entered(self, transaction: Any) -> AbstractAsyncContextManager[Any]:
        """Adapt the result of `begin` to `async with`; raises SettingsError for the wrong kind."""
        ...

    def join(self, connection: Any) -> Joined:
        """Wrap the open transaction so that Postroom can run its own statements in it."""
        ...

    def context(self, connection: Any, message: Message, attempt: int | None) -> object:
        """Return the context that a handler receives with the event."""
        ...

    async def call(self, handler: Handler, event: object, context: object) -> None:
        """Call the handler."""
        ...

    def guard(self, connection: Any, timeout: Timeout | None) -> AbstractAsyncContextManager[None]:
        """Interrupt the block, and make it raise, at the timeout or on cancellation."""
        ...

    def close(self) -> None:
        """Stop the handler threads, if there are any."""
        ...


class OnLoop:
    """Runs async handlers on the event loop."""

    def __init__(self, consumer: str, outbox: Outbox) -> None:
        """Use `outbox` for the messages that handlers put."""
        self._consumer = consumer
        self._outbox = outbox

    async def run(self, work: Callable[[], Coroutine[Any, Any, T]]) -> T:
        """Run the work in its own task."""
        return await tasks.run(work)

    def entered(self, transaction: Any) -> AbstractAsyncContextManager[Any]:
        """Return the async context manager unchanged."""
        if not hasattr(transaction, "__aenter__"):
            raise SettingsError(
                f"begin() of consumer {self._consumer} gives a {type(transaction).__name__}, which "
                "`async with` cannot use; make the handlers plain functions for it"
            )
        entered: AbstractAsyncContextManager[Any] = transaction
        return entered

    def join(self, connection: Any) -> Joined:
        """Wrap an async client's transaction."""
        return joined_async(connection)

    def context(self, connection: Any, message: Message, attempt: int | None) -> AsyncContext[Any]:
        """Return the context for an async handler."""
        return AsyncContext(
            consumer=self._consumer,
            message=message,
            attempt=attempt,
            connection=connection,
            outbox=self._outbox,
        )

    async def call(self, handler: Handler, event: object, context: object) -> None:
        """Await the handler."""
        await tasks.in_copied_context(_call_async(handler, event, context))

    def guard(self, connection: Any, timeout: Timeout | None) -> AbstractAsyncContextManager[None]:
        """Cancel the block at the timeout; raise even if the handler swallows a cancellation."""
        return tasks.guard(connection, timeout)

    def close(self) -> None:
        """Do nothing: there are no threads."""


class InThreads:
    """Runs sync handlers in threads; each transaction stays in one thread until its commit."""

    def __init__(self, consumer: str, outbox: SyncOutbox, *, threads: int) -> None:
        """Use `outbox` for the messages that handlers put."""
        self._consumer = consumer
        self._outbox = outbox
        self._threads = HandlerThreads(threads, f"postroom-{consumer}")

    async def run(self, work: Callable[[], Coroutine[Any, Any, T]]) -> T:
        """Run the work in a thread."""
        return await self._threads.run(lambda: at_once(work()))

    def entered(self, transaction: Any) -> AbstractAsyncContextManager[Any]:
        """Wrap the sync context manager for `async with`."""
        if not hasattr(transaction, "__enter__"):
            raise SettingsError(
                f"begin() of consumer {self._consumer} gives a {type(transaction).__name__}, which "
                "`with` cannot use; make the handlers coroutine functions (async def) for it"
            )
        return Awaited(transaction)

    def join(self, connection: Any) -> Joined:
        """Wrap a sync client's transaction."""
        return joined(connection)

    def context(self, connection: Any, message: Message, attempt: int | None) -> Context[Any]:
        """Return the context for a sync handler."""
        return Context(
            consumer=self._consumer,
            message=message,
            attempt=attempt,
            connection=connection,
            outbox=self._outbox,
        )

    async def call(self, handler: Handler, event: object, context: object) -> None:
        """Call the handler."""
        try:
            require_run(handler(event, context))
        except StopIteration as error:
            # Python would report "coroutine raised StopIteration", but the handler is sync.
            raise RuntimeError("the handler raised StopIteration") from error

    def guard(self, connection: Any, timeout: Timeout | None) -> AbstractAsyncContextManager[None]:
        """Let the event loop interrupt this thread's transaction during the block."""
        return Awaited(guard(connection, timeout))

    def close(self) -> None:
        """Stop the handler threads."""
        self._threads.close()


async def _call_async(handler: Handler, event: object, context: object) -> None:
    require_run(await handler(event, context))


def way_of(declared: Declaration) -> Way:
    """Return the executor for a consumer's handlers; raises SettingsError if they mix kinds."""
    name, store, routes = declared.name, declared.store, declared.routes
    awaits = {is_async(handler) for handler in declared.handlers}
    if len(awaits) > 1:
        raise SettingsError(
            f"consumer {name} mixes plain and coroutine functions as handlers; "
            "all of them run in the same kind of transaction"
        )
    if True in awaits:
        return OnLoop(name, Outbox(store, routes=routes, limits=declared.limits))
    # Spare threads for the consumer's own writes, which must not wait for slow handlers.
    threads = declared.concurrency + 2
    return InThreads(
        name, SyncOutbox(store, routes=routes, limits=declared.limits), threads=threads
    )
