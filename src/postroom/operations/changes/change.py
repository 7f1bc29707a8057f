"""`Change`: take a selection through the steps, within one process and without a cap.

After a preview, `apply` changes at most as many messages as were counted. A prune, a move and a
retirement have no such limit, and an erasure has it only for unsent messages. A running message is
skipped with a warning, or raises InvalidOperation.

The audit log gets one record for each batch that affected a row. A change to a broker's dead
letters is recorded afterwards, so a crash in between leaves no record.
"""

from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from dataclasses import dataclass, field

from postroom._internal.arguments import check_arguments
from postroom._internal.user_input import suggestion
from postroom.app import Postroom
from postroom.errors import InvalidOperation
from postroom.operations.changes.execute import checked_actor
from postroom.operations.changes.forecast import ConsumerForecast, Replayed, forecast
from postroom.operations.changes.guard import enforce
from postroom.operations.changes.model import ChangeResult, ReplayProgress
from postroom.operations.selection import ALL, Selection, checked_limit
from postroom.operations.sources import Sources
from postroom.store import consumer_of


@dataclass
class Plan(ABC):
    """A change whose messages are selected."""

    sources: Sources
    count: int
    progress: ReplayProgress | None = field(default=None, init=False)

    async def refresh(self) -> None:  # noqa: B027 - not every plan can become outdated
        """Look at the messages again, after a preview."""

    async def risk(self) -> str | None:
        """Return why it could repeat an effect."""
        return None

    @abstractmethod
    async def run(self, actor: str) -> int:
        """Change at most `count` messages; return how many."""

    async def replayed(self) -> AsyncIterator[Replayed]:
        """Yield the messages for a forecast; by default none."""
        for message in list[Replayed]():
            yield message


class Change:
    """A change of messages, made by a method of `Operations`; nothing happens before `apply`.

    `preview` and `apply` run the same checks. Before they change anything, they raise
    MessageNotFound, ConsumerNotFound, InvalidOperation or DuplicateRisk.
    """

    def __init__(
        self,
        postroom: Postroom,
        plan: Callable[[int], Awaitable[Plan]],
        selection: Selection,
        *,
        limit: int | None,
        allow_duplicates: bool = False,
    ) -> None:
        """Not for direct use: call a method of `Operations`."""
        check_arguments(Change.__init__, InvalidOperation, allow_duplicates=allow_duplicates)
        self._postroom = postroom
        self._make_plan = plan
        self._route = selection.route
        self._limit = ALL if limit is None else checked_limit(limit, minimum=0)
        self._allow_duplicates = allow_duplicates
        self._previewed: Plan | None = None
        """A preview that succeeded bounds only the next `apply`."""

    async def preview(self) -> ChangeResult:
        """Count exactly what `apply` would change now; changes nothing and takes no write lock."""
        self._previewed = None
        plan = await self._make_plan(self._limit)
        await self._guard(plan)
        self._previewed = plan
        return self._result(plan, plan.count)

    async def forecast(self) -> Sequence[ConsumerForecast]:
        """Return what each consumer would do with the messages of a replay, sorted by name.

        It covers up to 10,000 messages, and takes no write lock. The result is empty for changes
        other than `replay_dead` and `replay_sent`.
        """
        plan = self._previewed or await self._make_plan(self._limit)
        # The forecast's own warnings must not make the change incomplete.
        sources = await Sources(self._postroom, plan.sources.consumers).open()
        return await forecast(sources, plan.replayed(), plan.count) if plan.count else ()

    async def apply(self, *, actor: str) -> ChangeResult:
        """Make the change, and record it in the audit log under `actor`.

        After a `preview`, it changes at most as many messages as that counted. It commits in
        batches, so a StoreError or BrokerError can leave it partly applied.
        """
        checked_actor(actor)
        plan, self._previewed = self._previewed, None
        if plan is None:
            plan = await self._make_plan(self._limit)
        else:
            await plan.sources.open()  # the outbox may have been closed in between
            await plan.refresh()
        await self._guard(plan)
        return self._result(plan, await plan.run(actor))

    async def _guard(self, plan: Plan) -> None:
        plan.sources.warnings += enforce(await plan.risk(), allow_duplicates=self._allow_duplicates)

    def _result(self, plan: Plan, count: int) -> ChangeResult:
        sources, known = plan.sources, [route.name for route in self._postroom.routes]
        name = self._route
        if not count and name is not None and name not in known and consumer_of(name) is None:
            message = f"the settings have no route {name!r}; {suggestion(name, known)}"
            sources.warn("unknown_route", message)
        return ChangeResult(
            count=count,
            warnings=sources.notices,
            incomplete=sources.incomplete,
            progress=plan.progress,
        )


def reporting_risks(change: Change) -> Change:
    """For a dry run: warn of what would be refused, without selecting any more."""
    change._allow_duplicates = True  # noqa: SLF001
    return change
