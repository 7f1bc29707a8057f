"""What moving and retiring a consumer share: their result, and the check for running workers."""

from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Protocol

from postroom.broker import QueueStatus
from postroom.errors import InvalidOperation
from postroom.message import Entry, State
from postroom.operations.changes.execute import checked_actor
from postroom.operations.notices import Notice, counted
from postroom.operations.selection import live_relays, scan_rows
from postroom.operations.sources import Database
from postroom.store import Query, inbox_route

Progress = Callable[[str, int, int], object]
"""Takes the name of a step, how many of its items are done, and their total."""

UNFINISHED = tuple(state for state in State if state is not State.SENT)
_ROWS_PER_TRANSACTION = 200
_STOP = (
    "stop the processes that run it, with SIGTERM or by scaling them to zero; a killed one counts "
    "for up to a minute"
)


@dataclass(frozen=True, slots=True, kw_only=True)
class ConsumerChangeResult:
    """What a move takes along or a retirement deletes, as counted before it began."""

    types: Sequence[str] = ()
    """The types that move."""
    stored: Mapping[str, int] = field(default_factory=dict)
    """The stored messages by state."""
    queued: int = 0
    """The messages and dead letters that the consumer has in its brokers, of any type."""
    ids: int = 0
    versions: int = 0
    retired: bool = False
    """Whether the consumer ceases to exist; after a move, if it has no type left."""
    warnings: Sequence[Notice] = ()


class ConsumerPlan(Protocol):
    """A move or a retirement that has passed its checks."""

    async def count(self) -> ConsumerChangeResult:
        """Return what it would change."""
        ...

    async def run(self, actor: str, progress: Progress) -> ConsumerChangeResult:
        """Make the change."""
        ...


class ConsumerChange:
    """Made by `Operations.move` or `retire`; nothing happens before `apply`.

    `preview` and `apply` run the same checks, and raise ConsumerNotFound or InvalidOperation before
    they change anything. After any other error, or a crash, apply it again.
    """

    def __init__(self, plan: Callable[[], Awaitable[ConsumerPlan]]) -> None:
        """Not for direct use: call a method of `Operations`."""
        self._plan = plan

    async def preview(self) -> ConsumerChangeResult:
        """Count what `apply` would change now."""
        return await (await self._plan()).count()

    async def apply(self, *, actor: str, progress: Progress | None = None) -> ConsumerChangeResult:
        """Make the change in batches, and record it in the audit log under `actor`.

        `progress` gets the name of a step, how many of its items are done, and their total.
        """
        actor = checked_actor(actor)
        return await (await self._plan()).run(actor, progress or (lambda *_: None))


async def require_stopped(
    database: Database, consumer: str, queues: Iterable[QueueStatus] = ()
) -> None:
    """Raise InvalidOperation if the consumer has a heartbeat, or one of its queues a subscriber."""
    relays = live_relays((await database.store.quick_stats()).relays, inbox_route(consumer))
    names = {relay.name for relay in relays}
    for worker in await database.store.workers():
        if worker.consumer == consumer and worker.is_alive:
            names = names - {worker.name} | {f"process {worker.pid} on {worker.host}"}
    if names:
        problem = f"consumer {consumer} is running: {', '.join(sorted(names))}"
        raise InvalidOperation(problem, fix=_STOP)
    for queue in queues:
        if queue.consumers:
            problem = f"group {queue.group} has {counted(queue.consumers, 'subscriber')}"
            raise InvalidOperation(problem, fix=f"{_STOP}. Another service may use that name too")


async def stored_pages(
    database: Database, consumer: str, *, handled: bool
) -> AsyncIterator[list[Entry]]:
    """Yield the consumer's unfinished messages in order; with `handled`, then those it has kept."""
    query = Query(route=inbox_route(consumer), states=UNFINISHED)
    for part in (query, replace(query, states=[State.SENT])) if handled else (query,):
        page: list[Entry] = []
        async for row in scan_rows(database.store, part):
            page.append(row)
            if len(page) == _ROWS_PER_TRANSACTION:
                yield page
                page = []
        if page:
            yield page
