"""The two ways of calling handlers: plain functions in threads, coroutine functions on the loop.

What differs between them is here; what they have in common is written once, as a coroutine. That
of a plain function runs `at_once`, in one thread from the first statement to the commit.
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
    """Where the handlers of one consumer run, and what they are given."""

    async def run(self, work: Callable[[], Coroutine[Any, Any, T]]) -> T:
        """Do what awaits nothing but the handlers and their transaction."""
        ...

    def entered(self, transaction: Any) -> AbstractAsyncContextManager[Any]:
        """Return what begins the transaction; raises SettingsError if it is of the other kind."""
        ...

    def join(self, connection: Any) -> Joined:
        """Return the transaction, for our own statements."""
        ...

    def context(self, connection: Any, message: Message, attempt: int | None) -> object:
        """Return what a handler is given beside the event."""
        ...

    async def call(self, handler: Handler, event: object, context: object) -> None:
        """Call the handler."""
        ...

    def guard(self, connection: Any, timeout: Timeout | None) -> AbstractAsyncContextManager[None]:
        """Interrupt the block, and make it raise, at the timeout or on cancellation."""
        ...

    def close(self) -> None:
        """End the threads, if there are any."""
        ...


class OnLoop:
    """Awaits coroutine functions on the loop."""

    def __init__(self, consumer: str, outbox: Outbox) -> None:
        """Let them put into that outbox."""
        self._consumer = consumer
        self._outbox = outbox

    async def run(self, work: Callable[[], Coroutine[Any, Any, T]]) -> T:
        """Do it in a task of its own."""
        return await tasks.run(work)

    def entered(self, transaction: Any) -> AbstractAsyncContextManager[Any]:
        """Return it as it is."""
        if not hasattr(transaction, "__aenter__"):
            raise SettingsError(
                f"begin() of consumer {self._consumer} gives a {type(transaction).__name__}, which "
                "`async with` cannot use; make the handlers plain functions for it"
            )
        entered: AbstractAsyncContextManager[Any] = transaction
        return entered

    def join(self, connection: Any) -> Joined:
        """Join that of an asynchronous client."""
        return joined_async(connection)

    def context(self, connection: Any, message: Message, attempt: int | None) -> AsyncContext[Any]:
        """Return the context of a coroutine function."""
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
        """Nothing to end."""


class InThreads:
    """Calls plain functions in threads, each from the begin of its transaction to the commit."""

    def __init__(self, consumer: str, outbox: SyncOutbox, *, threads: int) -> None:
        """Let them put into that outbox."""
        self._consumer = consumer
        self._outbox = outbox
        self._threads = HandlerThreads(threads, f"postroom-{consumer}")

    async def run(self, work: Callable[[], Coroutine[Any, Any, T]]) -> T:
        """Do it in a thread."""
        return await self._threads.run(lambda: at_once(work()))

    def entered(self, transaction: Any) -> AbstractAsyncContextManager[Any]:
        """Return what enters it at once."""
        if not hasattr(transaction, "__enter__"):
            raise SettingsError(
                f"begin() of consumer {self._consumer} gives a {type(transaction).__name__}, which "
                "`with` cannot use; make the handlers coroutine functions (async def) for it"
            )
        return Awaited(transaction)

    def join(self, connection: Any) -> Joined:
        """Join that of a plain client."""
        return joined(connection)

    def context(self, connection: Any, message: Message, attempt: int | None) -> Context[Any]:
        """Return the context of a plain function."""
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
            # Python would say that a coroutine has raised it, and the user has written none.
            raise RuntimeError("the handler raised StopIteration") from error

    def guard(self, connection: Any, timeout: Timeout | None) -> AbstractAsyncContextManager[None]:
        """Let the event loop interrupt this thread's transaction during the block."""
        return Awaited(guard(connection, timeout))

    def close(self) -> None:
        """End the threads."""
        self._threads.close()


async def _call_async(handler: Handler, event: object, context: object) -> None:
    require_run(await handler(event, context))


def way_of(declared: Declaration) -> Way:
    """Return the way in which the handlers of a consumer are called."""
    name, store, routes = declared.name, declared.store, declared.routes
    awaits = {is_async(handler) for handler in declared.handlers}
    if len(awaits) > 1:
        raise SettingsError(
            f"consumer {name} mixes plain and coroutine functions as handlers; "
            "all of them run in the same kind of transaction"
        )
    if True in awaits:
        return OnLoop(name, Outbox(store, routes=routes, limits=declared.limits))
    # Beside the handlers, however long they take, something may have to be written down.
    threads = declared.concurrency + 2
    return InThreads(
        name, SyncOutbox(store, routes=routes, limits=declared.limits), threads=threads
    )
