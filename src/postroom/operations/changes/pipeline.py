"""The order of the steps that changes of messages, prunes and erasures share."""

from abc import ABC, abstractmethod
from typing import Generic, TypeVar

from postroom.operations.changes.execute import checked_actor

PlanT = TypeVar("PlanT")
ResultT = TypeVar("ResultT")


class Pipeline(ABC, Generic[PlanT, ResultT]):
    """Selects, guards and executes. A preview that succeeded bounds only the next `_apply`."""

    _previewed: PlanT | None = None

    async def _preview(self) -> ResultT:
        self._previewed = None
        plan = await self._select(None, "", dry_run=True)
        await self._guard(plan)
        result = await self._execute(plan, "", dry_run=True)
        self._previewed = plan
        return result

    async def _apply(self, actor: str) -> ResultT:
        checked_actor(actor)
        previewed, self._previewed = self._previewed, None
        plan = await self._select(previewed, actor, dry_run=False)
        await self._guard(plan)
        return await self._execute(plan, actor, dry_run=False)

    @abstractmethod
    async def _select(self, previewed: PlanT | None, actor: str, /, *, dry_run: bool) -> PlanT:
        """Open the sources, and find what to change."""

    @abstractmethod
    async def _guard(self, plan: PlanT, /) -> None:
        """Raise if the change is refused."""

    @abstractmethod
    async def _execute(self, plan: PlanT, actor: str, /, *, dry_run: bool) -> ResultT:
        """Make the change in audited batches, or only count it."""
