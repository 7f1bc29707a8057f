"""Keep a handler's context from being used after its transaction.

After the handler has returned, `context.put` raises NoTransaction. Reading `context.connection`
then logs a warning, or raises that error if another message is using the connection.
"""

from collections.abc import Awaitable, Callable
from contextlib import AbstractContextManager, nullcontext
from typing import TYPE_CHECKING, Any, Protocol

from postroom._internal.logs import get_logger
from postroom.connections import AsyncConnection, SyncConnection
from postroom.connections.await_check import AwaitCheck, running_task_or_thread
from postroom.connections.transaction import JoinedTransaction
from postroom.errors import NoTransaction
from postroom.message import Message
from postroom.message.chain import caused_by
from postroom.message.derived_ids import DerivedIds, connections_in_use
from postroom.outbox import Outbox, SyncOutbox

if TYPE_CHECKING:
    from postroom.connections.handlers.commits import HandlerCommits

_log = get_logger(__name__)
_ENDED = (
    "this context's handler has returned, so its transaction has ended; finish the work before the "
    "handler returns (deliver_at delays a message), or open a new transaction"
)


class HandlerBlock(Protocol):
    """A running handler that can be told to stop."""

    @property
    def error(self) -> BaseException | None:
        """Why it must stop."""
        ...

    def interrupt(self, error: BaseException) -> None:
        """Make it fail with the error, unless it has ended; call it on the event loop."""
        ...

    def abandon_commit(self, error: BaseException) -> None:
        """Stop waiting for the commit that follows the block, and for its hooks."""
        ...


class ContextScope:
    """Ends the contexts of a transaction, before a pool lends its connection to another one."""

    __slots__ = (
        "_ids",
        "_new_ids",
        "await_check",
        "block",
        "commits",
        "ended",
        "has_raised",
        "has_returned",
        "is_committing",
        "joined",
        "progress",
        "progress_at",
        "puts",
        "runner",
    )

    def __init__(self, new_ids: Callable[[Message], DerivedIds | None] | None = None) -> None:
        self._new_ids = new_ids
        self._ids: dict[str, DerivedIds | None] = {}
        self.await_check = AwaitCheck()
        self.block: HandlerBlock | None = None
        self.commits: HandlerCommits | None = None
        """Those of the running handler."""
        self.progress = ""
        self.progress_at: float | None = None
        """When the handler last reported progress, by `time.monotonic`."""
        self.ended = False
        """Whether the handlers have returned."""
        self.has_returned = False
        """Whether the latest handler has succeeded, so that only the commit is left."""
        self.has_raised = False
        """Whether `raise_if_cancelled` has raised, so that the handler has left work undone."""
        self.joined: JoinedTransaction | None = None
        """The handlers' transaction, in a form that other threads can read."""
        self.runner: object = None
        """The transaction's task or thread."""
        self.is_committing = False
        """While true, commit hooks in `runner` may still put."""
        self.puts: list[None] = []
        """An item for each running put; a list, because threads can change it without a lock."""

    def caused_by(self, message: Message) -> AbstractContextManager[None]:
        """Make the message the cause of the block's puts; all its blocks share a series of ids."""
        if self._new_ids is not None and message.id not in self._ids:
            self._ids.setdefault(message.id, self._new_ids(message))  # another thread may be first
        return caused_by(message, self._ids.get(message.id))

    def is_over(self) -> bool:
        """Return whether the caller may no longer use the transaction."""
        return self.ended and not (self.is_committing and self.runner == running_task_or_thread())

    def __enter__(self) -> None:
        """Begin a put, or refuse it."""
        self.puts.append(None)
        if self.is_over():
            self.puts.pop()
            raise NoTransaction(_ENDED)

    def __exit__(self, *_: object) -> None:
        """End the put."""
        self.puts.pop()


def guard_connection(cls: Any, scope_of: Callable[[Any], ContextScope | None]) -> None:
    """Check each read of a context class's slot `connection`.

    A late read can be harmless, as in a test, so it is refused only if it certainly is not.
    """
    slot = cls.connection

    def read(context: object) -> object:
        connection = slot.__get__(context)
        scope = scope_of(context)
        if scope is not None and scope.is_over():
            if id(connection) in connections_in_use:
                raise NoTransaction(_ENDED)
            _log.warning("context.connection was used too late: %s", _ENDED)
        return connection

    cls.connection = property(read, slot.__set__)


class ScopedSyncOutbox(SyncOutbox):
    """A context's outbox: it refuses the handler's connection after the handler."""

    def __init__(self, outbox: SyncOutbox, connection: object, scope: ContextScope) -> None:
        self._writer = outbox._writer  # noqa: SLF001 - a copy of that object
        self._connection = connection
        self._scope = scope

    def _check(self, connection: SyncConnection) -> None:
        with self._scope if connection is self._connection else nullcontext():
            super()._check(connection)


class ScopedOutbox(Outbox):
    """The async form of `ScopedSyncOutbox`."""

    def __init__(self, outbox: Outbox, connection: object, scope: ContextScope) -> None:
        self._writer = outbox._writer  # noqa: SLF001 - a copy of that object
        self._connection = connection
        self._scope = scope
        self._await_check = scope.await_check

    def _check(self, connection: AsyncConnection) -> Awaitable[None]:
        with self._scope if connection is self._connection else nullcontext():
            return super()._check(connection)
