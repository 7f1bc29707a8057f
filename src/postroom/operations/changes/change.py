"""`Change`: take a selection through the steps, within one process and without a cap."""

from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from typing import Protocol

from postroom._internal.arguments import check_arguments
from postroom.app import Postroom
from postroom.errors import InvalidOperation
from postroom.operations.changes.forecast import ConsumerForecast, Replayed, forecast
from postroom.operations.changes.guard import enforce
from postroom.operations.changes.model import ChangeResult, ReplayProgress
from postroom.operations.changes.pipeline import Pipeline
from postroom.operations.selection import ALL, Selection, checked_limit
from postroom.operations.sources import Sources
from postroom.settings import suggestion
from postroom.store import consumer_of


class Plan(Protocol):
    """A change whose messages are selected."""

    sources: Sources
    count: int
    progress: ReplayProgress | None

    async def refresh(self) -> None:
        """Look at the messages again, after a preview."""
        ...

    async def risk(self) -> str | None:
        """Return why it could repeat an effect."""
        ...

    async def run(self, actor: str) -> int:
        """Change at most `count` messages; return how many."""
        ...

    def replayed(self) -> AsyncIterator[Replayed]:
        """Yield the messages for a forecast."""
        ...


class Change(Pipeline[Plan, ChangeResult]):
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

    async def preview(self) -> ChangeResult:
        """Count exactly what `apply` would change now; changes nothing and takes no write lock."""
        return await self._preview()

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
        return await self._apply(actor)

    async def _select(self, previewed: Plan | None, actor: str, *, dry_run: bool) -> Plan:
        del actor, dry_run
        if previewed is None:
            return await self._make_plan(self._limit)
        await previewed.sources.open()  # the outbox may have been closed in between
        await previewed.refresh()
        return previewed

    async def _guard(self, plan: Plan) -> None:
        plan.sources.warnings += enforce(await plan.risk(), allow_duplicates=self._allow_duplicates)

    async def _execute(self, plan: Plan, actor: str, *, dry_run: bool) -> ChangeResult:
        count = plan.count if dry_run else await plan.run(actor)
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
