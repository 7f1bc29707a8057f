"""The flow that all changes of messages share: plan, guard, count, and apply in batches."""

from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, replace
from typing import Protocol

from postroom._internal.arguments import check_arguments
from postroom.app import Postroom
from postroom.desk import Desk
from postroom.errors import DuplicateRisk, InvalidOperation
from postroom.message import State
from postroom.operations.changes.forecast import ConsumerForecast
from postroom.operations.changes.replay_progress import ReplayProgress
from postroom.operations.notices import Notice
from postroom.operations.selection import ALL, Selection
from postroom.settings import suggestion
from postroom.store import Query, Store, consumer_of

_BATCH = 1000
"""Rows per transaction, which keeps locks short."""


class OperatorDesk(Desk):
    """A desk on the store of a `Postroom`, which can also act on a consumer's own store."""

    def __init__(self, postroom: Postroom, actor: str) -> None:
        super().__init__(postroom.store, actor=actor, observers=postroom.observers)
        self._postroom = postroom

    def on(self, store: Store) -> Desk:
        """Return a desk with the same actor and observers on this store."""
        return Desk(store, actor=self._actor, observers=self._postroom.observers)


@dataclass(frozen=True, slots=True, kw_only=True)
class ChangeResult:
    """What a change did or, from `preview`, would do."""

    count: int
    """The number of messages; for a release, of keys."""
    warnings: Sequence[Notice] = ()
    incomplete: bool = False
    """Whether a broker was unreachable, so that its dead letters were left out."""
    progress: ReplayProgress | None = None
    """The outcome of a controlled replay; None for a preview and for other changes."""


class Step(Protocol):
    """The part of a change that applies to one query or one broker."""

    async def __call__(self, desk: OperatorDesk, /, *, limit: int, dry_run: bool) -> int:
        """Change or, in a dry run, count at most `limit` messages; return how many."""
        ...


def row_step(method: Callable[..., Awaitable[int]], query: Query) -> Step:
    """Return the step that calls a method of `Desk` with this query."""

    async def step(desk: OperatorDesk, /, *, limit: int, dry_run: bool) -> int:
        return await method(desk, query, limit=limit, dry_run=dry_run)

    return step


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """A change whose consumer and ids have been looked up."""

    steps: Sequence[Step]
    """They run in order and share the limit."""
    guard: Callable[[], Awaitable[str | None]] | None = None
    """Returns why the change could repeat an effect, if it could."""
    warnings: Sequence[Notice] = ()
    if_empty: Sequence[Notice] = ()
    """Added to the warnings if nothing matches."""
    step_warnings: Sequence[Notice] = ()
    """A list to which the steps add warnings while they run."""
    incomplete: bool = False
    self_batching: bool = False
    """Whether the steps split their work into batches themselves, and so run only once.

    Replays must: a replayed row can match again, and a key's versions are reset together.
    """
    forecast: Callable[[int], Awaitable[Sequence[ConsumerForecast]]] | None = None
    """Returns what consumers would do with so many of the first messages."""
    progress: Callable[[], ReplayProgress | None] | None = None

    async def run(self, desk: OperatorDesk, *, limit: int, dry_run: bool) -> int:
        """Run the steps; return how many messages they affected."""
        done = 0
        for step in self.steps:
            if done < limit:
                done += await step(desk, limit=limit - done, dry_run=dry_run)
        return done

    def result(self, count: int, risks: Sequence[Notice]) -> ChangeResult:
        """Return the result for this count."""
        warnings = (*self.warnings, *risks, *self.step_warnings, *(() if count else self.if_empty))
        progress = self.progress() if self.progress else None
        return ChangeResult(
            count=count, warnings=warnings, incomplete=self.incomplete, progress=progress
        )


class Change:
    """A change of messages, made by a method of `Operations`; nothing happens before `apply`.

    `preview` and `apply` run the same checks. Before they change anything, they raise
    MessageNotFound, ConsumerNotFound, InvalidOperation or DuplicateRisk.
    """

    def __init__(
        self,
        postroom: Postroom,
        plan: Callable[[], Awaitable[Plan]],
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
        self._previewed: tuple[Plan, int] | None = None

    async def preview(self) -> ChangeResult:
        """Count exactly what `apply` would change now; changes nothing and takes no write lock."""
        self._previewed = None
        plan = await self._plan()
        risks = await self._guard(plan)
        count = await self._count(plan)
        self._previewed = plan, count
        return plan.result(count, risks)

    async def forecast(self) -> Sequence[ConsumerForecast]:
        """Return what each consumer would do with the messages of a replay, sorted by name.

        It covers up to 10,000 messages, and takes no write lock. The result is empty for changes
        other than `replay_dead` and `replay_sent`.
        """
        plan, count = self._previewed or (await self._plan(), self._limit)
        return await plan.forecast(count) if plan.forecast and count else ()

    async def apply(self, *, actor: str) -> ChangeResult:
        """Make the change, and record it in the audit log under `actor`.

        After a `preview`, it changes at most as many messages as that counted. It commits in
        batches, so a StoreError or BrokerError can leave it partly applied.
        """
        desk = desk_for(self._postroom, actor)
        previewed, self._previewed = self._previewed, None
        plan = previewed[0] if previewed else await self._plan()
        risks = await self._guard(plan)
        count = previewed[1] if previewed else await self._count(plan)
        if plan.self_batching:
            return plan.result(await plan.run(desk, limit=count, dry_run=False), risks)
        done = 0
        while done < count:
            changed = await plan.run(desk, limit=min(_BATCH, count - done), dry_run=False)
            if not changed:
                break
            done += changed
        return plan.result(done, risks)

    async def _plan(self) -> Plan:
        plan, route = await self._make_plan(), self._route
        known = [one.name for one in self._postroom.routes]
        if route is None or route in known or consumer_of(route) is not None:
            return plan
        message = f"the settings have no route {route!r}; {suggestion(route, known)}"
        return replace(plan, if_empty=[Notice(code="unknown_route", message=message)])

    async def _guard(self, plan: Plan) -> list[Notice]:
        risk = await plan.guard() if plan.guard else None
        return enforce_guard(risk, allow_duplicates=self._allow_duplicates)

    async def _count(self, plan: Plan) -> int:
        return await plan.run(OperatorDesk(self._postroom, ""), limit=self._limit, dry_run=True)


def enforce_guard(risk: str | None, *, allow_duplicates: bool) -> list[Notice]:
    """Raise DuplicateRisk for a risk or, if it is allowed, return it as a warning."""
    if risk is None:
        return []
    if not allow_duplicates:
        raise DuplicateRisk(risk, fix="pass allow_duplicates=True to accept that")
    return [Notice(code="duplicate_risk", message=risk)]


def require_filter(selection: Selection) -> None:
    """Refuse a selection that would discard all waiting messages."""
    filters = (selection.ids, selection.type, selection.key, selection.route)
    if selection.consumer is None and not any(filters):
        raise InvalidOperation(
            "the selection would discard all waiting messages",
            fix="set ids, consumer, type, key or route",
        )


def discarded_states(*, ready: bool) -> Sequence[State]:
    """Return the states that a discard of waiting messages takes; `ready` is for a consumer."""
    return (State.WAITING, State.HELD, State.SCHEDULED, *((State.READY,) if ready else ()))


def desk_for(postroom: Postroom, actor: str) -> OperatorDesk:
    """Return a desk that records changes under this actor, who must be named."""
    check_arguments(desk_for, InvalidOperation, actor=actor)
    if not actor.strip():
        raise InvalidOperation("actor is empty", fix='name who makes the change, as in "web:alice"')
    return OperatorDesk(postroom, actor)


def checked_limit(limit: int, *, minimum: int = 1) -> int:
    """Return the limit; rejects a negative one, which SQLite would read as unlimited."""
    check_arguments(checked_limit, InvalidOperation, limit=limit)
    if limit < minimum:
        raise InvalidOperation(f"limit must be at least {minimum}, not {limit}")
    return min(limit, ALL)
