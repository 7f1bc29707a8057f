"""Find the handlers that have passed from one consumer to another without `postroom move`.

If a consumer takes a type that another has given up, both wait at their first start, and `doctor`,
`topology` and `rehearse` warn. That needs the old consumer's database.

For a week after a move, a worker with the application's old code pauses its consumer. So does a
worker of the new consumer that lacks the handler and would ignore its messages.
"""

from collections.abc import Collection, Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from datetime import datetime, timedelta
from itertools import permutations

from postroom._internal import shell
from postroom.broker import Broker
from postroom.checks.finding import Finding
from postroom.consumer import Consumer
from postroom.consumer.derived import gets_history
from postroom.consumer.records import last_run
from postroom.errors import StoreError, UnknownType
from postroom.policies.route import retyped, type_title
from postroom.store import Store
from postroom.store.consumers import NEVER, ConsumerRecord, SubscriptionRecord, covers
from postroom.store.workers import Worker

GUIDE = "docs/guides/changing.md"
_WAITS = "it waits for an operator"
_NEW_FOR = timedelta(days=7)


@dataclass(frozen=True, slots=True)
class Takeover:
    """Types that one consumer has handled and given up, and that another one takes."""

    old: str
    new: str
    types: Sequence[SubscriptionRecord]
    """As the old consumer had them."""
    given_up_at: datetime
    """When a worker of the old consumer last had one of them."""
    since: datetime | None
    """When the new consumer's first worker with them started."""
    unstarted: Sequence[SubscriptionRecord]
    """Those of the types that no worker of the new consumer has had."""

    @property
    def command(self) -> tuple[str, ...]:
        """The arguments of the command that completes it."""
        return "move", shell.quote(self.old), shell.quote(self.new)

    def finding(self) -> Finding:
        """Return the warning."""
        names = ", ".join(type_title(period.type) for period in self.types)
        return Finding(
            about=f"consumer {self.new}",
            problem=f"it takes {names} over from {self.old} without that consumer's handled ids "
            "and waiting messages, so effects can repeat or be lost",
            fix=f"unless it should handle them anew, stop both consumers' workers and run this "
            f"with the new code (see {GUIDE})",
            command=self.command,
            severity="warning",
            consumer=self.new,
        )


def current_period(record: ConsumerRecord, name: str) -> SubscriptionRecord | None:
    """Return the consumer's lasting subscription to this type or pattern, or one that overlaps."""
    periods = {kind: each for kind, each in record.handled_types().items() if not each.until}
    others = (periods[kind] for kind in periods if covers([kind], name) or covers([name], kind))
    return periods.get(name) or next(others, None)


def _ended_at(period: SubscriptionRecord, workers: Sequence[Worker]) -> datetime:
    return period.until or last_run(period, workers) or period.started_at or NEVER


def was_shared(
    old: SubscriptionRecord, old_workers: Sequence[Worker], new: SubscriptionRecord | None
) -> bool:
    """Return whether the new consumer had the type while the old one still ran with it."""
    return new is not None and (new.started_at or NEVER) < _ended_at(old, old_workers)


def takeovers(
    records: Iterable[ConsumerRecord],
    workers: Sequence[Worker],
    consumers: Sequence[Consumer],
    application: Sequence[Consumer],
) -> Iterator[Takeover]:
    """Compare the records with the consumers' code, or else with each other.

    `application` has all consumers of one application. A consumer that is in neither list was
    renamed or removed, or belongs to another service in this database.
    """
    declared = {consumer.name: consumer.handlers.names() for consumer in (*application, *consumers)}
    by_name = {name: ConsumerRecord(name=name) for name in declared}
    by_name |= {record.name: record for record in records if not record.retired_at}
    periods = {name: record.handled_types() for name, record in by_name.items()}
    current = {
        name: {kind: period.handler for kind, period in own.items() if not period.until}
        for name, own in periods.items()
    } | declared
    in_application = {consumer.name for consumer in application}
    for old, new in permutations(current, 2):
        old_workers = [worker for worker in workers if worker.consumer == old]
        is_stopped = not any(worker.is_alive for worker in old_workers)
        taken, starts, unstarted = [], [], []
        for period in periods[old].values():
            if not covers(current[new], name := retyped(period.type, old, new)):
                continue
            own = current_period(by_name[new], name)
            is_same = current[new].get(name) == period.handler
            # An empty handler may have taken the function's place.
            is_replaced = is_same and current[old].get(period.type) != period.handler
            is_given_up = is_replaced or not covers(current[old], period.type)
            signs_of_rename = is_stopped, is_same, new in in_application
            may_be_renamed = old not in declared and new in declared and sum(signs_of_rename) > 1
            if (is_given_up or may_be_renamed) and not was_shared(period, old_workers, own):
                taken.append(period)
                starts += [own.started_at or NEVER] if own else []
                unstarted += [] if own else [period]
        if taken:
            given_up_at = max(_ended_at(period, old_workers) for period in taken)
            yield Takeover(old, new, taken, given_up_at, min(starts, default=None), unstarted)


def older_code(record: ConsumerRecord, consumer: Consumer, now: datetime) -> str | None:
    """Return why a starting worker has the code from before a recent move, if it has."""
    handlers, periods = consumer.handlers.names(), record.handled_types()
    fix = f"repeat the move with the new code, or follow the steps for a rollback in {GUIDE}"
    for name, move in record.last_moves(arrivals=False).items():
        is_back = name in handlers and move.types[name] in (None, handlers[name])
        if is_back and name not in periods and now - move.started_at < _NEW_FOR:
            return (
                f"it has started with a handler that was moved to {move.new}, so its effects "
                f"would repeat; {fix}"
            )
    if consumer.errors.get(UnknownType) != "ignore":
        return None
    for name, move in record.last_moves(arrivals=True).items():
        is_new = max(now - _NEW_FOR, record.resumed_at or NEVER) < move.started_at
        if is_new and current_period(record, name) and not covers(handlers, name):
            return (
                "it has started without a handler that was moved to it, so it would ignore "
                f"{type_title(name)}; {fix}; if the handler was removed on purpose, just resume it"
            )
    return None


async def unfinished_takeovers(
    stores: Collection[Store], consumers: Sequence[Consumer], application: Sequence[Consumer]
) -> list[Takeover]:
    """Return these consumers' takeovers that no move or resume has ended. Raises StoreError."""
    records = [record for store in stores for record in await store.consumers()]
    workers = [worker for store in stores for worker in await store.workers()]
    resumed = {consumer.name: NEVER for consumer in consumers}
    resumed |= {each.name: each.resumed_at or NEVER for each in records if each.name in resumed}
    return [
        takeover
        for takeover in takeovers(records, workers, consumers, application)
        if takeover.new in resumed and resumed[takeover.new] < takeover.given_up_at
    ]


def awaited_move(
    record: ConsumerRecord,
    found: Iterable[Takeover],
    now: datetime,
    waiting_since: datetime | None,
) -> str | None:
    """Return the takeover for which a consumer may not start yet, as the reason of a pause."""
    # Old code after a move looks like the opposite takeover; `older_code` reports that.
    moves = record.last_moves(arrivals=True)
    for takeover in found:
        received = {
            name
            for name, move in moves.items()
            if move.old == takeover.new and now - move.started_at < _NEW_FOR
        }
        is_first_start = any(
            record.name == takeover.new
            or (record.name == takeover.old and not period.until and period.type not in received)
            for period in takeover.unstarted
        )
        since = min(filter(None, (takeover.given_up_at, waiting_since)))
        if is_first_start and (record.resumed_at or NEVER) < since:
            return (
                f"{_WAITS}, because handlers have passed from {takeover.old} to {takeover.new} "
                f"without their ids and messages; run `postroom {' '.join(takeover.command)}` with "
                f"the new code or, if {takeover.new} should handle them anew, {_resume(record)}"
            )
    return None


def awaited_return(record: ConsumerRecord, consumer: Consumer, broker: Broker | None) -> str | None:
    """Return why a retired consumer may not start again, as the reason of a pause."""
    if (record.resumed_at or NEVER) >= (record.retired_at or NEVER):
        return None
    # A retirement leaves the group that a `Source` names.
    if broker is None or consumer.source.group or not gets_history(consumer, broker):
        return None
    return (
        f"{_WAITS}, because it was retired, and would handle all that its broker has retained "
        f"again; if it should, {_resume(record)}"
    )


def _resume(record: ConsumerRecord) -> str:
    return f"run `postroom resume {shell.quote(record.name)}` (see {GUIDE})"


async def takeover_warnings(
    stores: Sequence[Store], consumers: Sequence[Consumer], application: Sequence[Consumer]
) -> list[Finding]:
    """Return a warning for each of those that is recent; none if a database cannot be read."""
    with suppress(StoreError):  # the caller's own work reports it
        return [
            takeover.finding()
            for takeover in await unfinished_takeovers(stores, consumers, application)
            if takeover.since is None or await stores[0].now() - takeover.since < _NEW_FOR
        ]
    return []
