"""Find the handlers that have passed from one consumer to another without `postroom move`.

If a consumer takes a type that another has given up in the last 35 days, both wait at their first
start, and `doctor`, `topology` and `rehearse` warn. That needs the old consumer's database.

For a week after a move, a worker with the application's old code pauses its consumer. So does a
worker of the new consumer that lacks the handler and would ignore its messages.
"""

import json
from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from datetime import datetime, timedelta
from itertools import permutations
from typing import NamedTuple

from postroom._internal import shell
from postroom._internal.patterns import is_pattern, matches_pattern
from postroom.broker import Broker, with_defaults
from postroom.checks.finding import Finding
from postroom.consumer import Consumer
from postroom.consumer.type_history import type_histories
from postroom.errors import StoreError, UnknownType
from postroom.route import retyped, task_name, type_title
from postroom.store import AuditRecord, Store
from postroom.store.audit_reader import AuditReader
from postroom.store.workers import TypeHistory, Worker

MOVE, RETIRE, START_ANEW = "move", "retire", "start-anew"
"""The actions of audit records: a finished move, a retirement, and a resume in place of a move."""
GUIDE = "docs/guides/changing.md"
_MOVED_AWAY = "it has started with a handler that was moved"
_NOT_ARRIVED = "it has started without a handler that was moved to it"
_WAITS = "it waits for an operator"
_ROLLOUT = timedelta(minutes=5)
"""How long the old and the new workers of one deployment may run together."""
_NEW_FOR = timedelta(days=7)
_RECENT_RECORDS = 500


class PastMove(NamedTuple):
    """The audit record of a move, for one of its types."""

    at: datetime
    old: str
    new: str
    type: str
    """As the old consumer names it."""
    retires: bool
    handler: str | None
    """The name of the old consumer's function, if that was known."""
    has_left: bool
    """Whether the new consumer is in another database than this record."""


@dataclass(frozen=True, slots=True)
class Takeover:
    """Types that one consumer has handled and given up, and that another one takes."""

    old: str
    new: str
    types: Sequence[TypeHistory]
    """As the old consumer had them."""
    since: datetime | None
    """When the new consumer's first worker with them started."""
    unstarted: Collection[str] = ()
    """Those of the types that no worker of the new consumer has had."""

    @property
    def given_up_at(self) -> datetime:
        """When a worker of the old consumer was last seen with one of the types."""
        return max(history.last_at for history in self.types)

    @property
    def command(self) -> tuple[str, ...]:
        """The arguments of the command that completes it."""
        return MOVE, shell.quote(self.old), shell.quote(self.new)

    def finding(self) -> Finding:
        """Return the warning."""
        names = ", ".join(type_title(history.type) for history in self.types)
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


def covers(handled: Collection[str], message_type: str) -> bool:
    """Return whether one of these types or patterns takes the type."""
    patterns = filter(is_pattern, handled if task_name(message_type) is None else ())
    return message_type in handled or any(matches_pattern(name, message_type) for name in patterns)


def history_of(histories: Mapping[str, TypeHistory], name: str) -> TypeHistory | None:
    """Return the history of this type or pattern, or else that of one which overlaps it."""
    overlapping = (
        history
        for other, history in histories.items()
        if not history.is_given_up and (covers([other], name) or covers([name], other))
    )
    return histories.get(name) or next(overlapping, None)


def was_shared(old: TypeHistory, new: TypeHistory | None) -> bool:
    """Return whether both consumers had the type for longer than a deployment takes."""
    if new is None or new.is_given_up:
        return False
    return new.first_at < old.last_at - min(_ROLLOUT, (old.last_at - old.first_at) / 2)


def histories_by_consumer(workers: Iterable[Worker]) -> dict[str, dict[str, TypeHistory]]:
    """Return the history of each consumer's types."""
    grouped: dict[str, list[Worker]] = defaultdict(list)
    for worker in workers:
        grouped[worker.consumer].append(worker)
    return {name: type_histories(own) for name, own in grouped.items()}


def takeovers(
    workers: Sequence[Worker], consumers: Sequence[Consumer], application: Sequence[Consumer] = ()
) -> Iterator[Takeover]:
    """Compare the workers' records with the consumers' code, or else with each other.

    `application` has all consumers of one application. A consumer that is in neither list was
    renamed or removed, or belongs to another service in this database.
    """
    histories = histories_by_consumer(workers)
    declared = {consumer.name: consumer.handlers.names() for consumer in (*application, *consumers)}
    current = {
        name: {kind: history.handler for kind, history in types.items() if not history.is_given_up}
        for name, types in histories.items()
    } | declared
    alive = {worker.consumer for worker in workers if worker.is_alive}
    in_application = {consumer.name for consumer in application}
    for old, new in permutations(current, 2):
        taken, starts, unstarted = [], [], []
        for history in histories.get(old, {}).values():
            name = retyped(history.type, old, new)
            own = history_of(histories.get(new, {}), name)
            if not covers(current[new], name) or was_shared(history, own):
                continue
            is_same = current[new].get(name) == history.handler
            # An empty handler may have taken the function's place.
            is_replaced = is_same and current[old].get(history.type) != history.handler
            is_given_up = is_replaced or not covers(current[old], history.type)
            signs_of_rename = old not in alive, is_same, new in in_application
            may_be_renamed = old not in declared and new in declared and sum(signs_of_rename) > 1
            if not (is_given_up or may_be_renamed):
                continue
            taken.append(history)
            if own and not own.is_given_up:
                starts.append(own.first_at)
            else:
                unstarted.append(history.type)
        if taken:
            yield Takeover(old, new, taken, min(starts, default=None), unstarted)


async def past_moves(store: Store) -> list[PastMove]:
    """Return the finished moves in the database's audit log, oldest first."""
    return _moves_in([record async for record in AuditReader(store).new_records()])


def consumer_detail(consumer: str) -> str:
    """Return the detail of a `RETIRE` or `START_ANEW` record."""
    return json.dumps({"consumer": consumer}, ensure_ascii=False)


async def last_record(store: Store, action: str, consumer: str) -> datetime | None:
    """Return the time of the consumer's last `RETIRE` or `START_ANEW` record."""
    wanted = action, consumer_detail(consumer)
    records = AuditReader(store).new_records()
    times = [record.at async for record in records if (record.action, record.detail) == wanted]
    return max(times, default=None)


def _moves_in(records: Iterable[AuditRecord]) -> list[PastMove]:
    moves: set[PastMove] = set()
    for record in (record for record in records if record.action == MOVE):
        with suppress(ValueError, TypeError, KeyError):  # another program's record
            detail = json.loads(record.detail)
            # A consumer can keep its name in another database, and has then given up nothing.
            is_arrival = detail["from"] == detail["to"] and not detail["is_source"]
            old, new = "" if is_arrival else detail["from"], detail["to"]
            retires, has_left = detail["retires"], not detail.get("is_target", True)
            moves |= {
                PastMove(record.at, old, new, name, retires, detail["handlers"][name], has_left)
                for name in detail["types"]
            }
    return sorted(moves, key=lambda move: (move.at, move.type))


async def moved_handlers(store: Store, consumer: Consumer) -> Finding | None:
    """Report that a starting worker has the code from before a recent move. Raises StoreError."""
    if not (moves := _moves_in(await store.audit(limit=_RECENT_RECORDS))):
        return None
    workers = await store.workers()
    histories = histories_by_consumer(workers).get(consumer.name, {})
    handlers, now = consumer.handlers.names(), await store.now()
    for name, move in moved_away(moves, consumer.name, histories).items():
        if name in handlers and move.handler in (None, handlers[name]) and now - move.at < _NEW_FOR:
            return Finding(
                about=f"consumer {consumer.name}",
                problem=f"{_MOVED_AWAY} to {move.new}, so its effects would repeat",
                fix="repeat the move with the new code, or follow the steps for a rollback in "
                + GUIDE,
                severity="warning",
                consumer=consumer.name,
            )
    recent = [move for move in moves if now - move.at < _NEW_FOR]
    return _missing_handler(consumer, recent, workers)


def _missing_handler(
    consumer: Consumer, moves: Sequence[PastMove], workers: Sequence[Worker]
) -> Finding | None:
    """Report the first worker that would ignore a type which a move has given to its consumer."""
    received: dict[str, PastMove] = {}
    for move in moves if consumer.errors.get(UnknownType) == "ignore" else ():
        if move.old == consumer.name:
            received.pop(move.type, None)
        elif move.new == consumer.name:
            received[retyped(move.type, move.old, consumer.name)] = move
    own = [worker for worker in workers if worker.consumer == consumer.name]
    latest = max(own, key=lambda worker: worker.started_at, default=None)
    for name, move in received.items():
        # That worker has paused it, so an operator has decided since.
        was_reported = (
            latest is not None
            and latest.started_at > move.at
            and not covers([stats.type for stats in latest.handlers], name)
        )
        if not (was_reported or covers(consumer.handlers.names(), name)):
            return Finding(
                about=f"consumer {consumer.name}",
                problem=f"{_NOT_ARRIVED}, so it would ignore {type_title(name)}",
                fix="repeat the move with the new code, or follow the steps for a rollback in "
                f"{GUIDE}; if the handler was removed on purpose, just resume it",
                severity="warning",
                consumer=consumer.name,
            )
    return None


def moved_away(
    moves: Sequence[PastMove], consumer: str, histories: Mapping[str, TypeHistory]
) -> dict[str, PastMove]:
    """Return the last move of each type that the consumer has passed on, and not had since."""
    last: dict[str, PastMove] = {}
    for move in moves:
        if move.old == consumer:
            last[move.type] = move
        elif move.new == consumer:
            last.pop(retyped(move.type, move.old, consumer), None)
    return {
        name: move
        for name, move in last.items()
        if name not in histories or histories[name].last_at <= move.at
    }


async def unfinished_takeovers(
    stores: Iterable[Store], consumers: Sequence[Consumer], application: Sequence[Consumer]
) -> list[Takeover]:
    """Return these consumers' takeovers that no move or resume has ended. Raises StoreError."""
    # A store need not be hashable.
    workers = [(store, await store.workers()) for store in stores]
    homes = {worker.consumer: store for store, own in workers for worker in own}
    names = {consumer.name for consumer in consumers}
    everyone = [worker for _, own in workers for worker in own]
    unfinished = []
    for takeover in takeovers(everyone, consumers, application):
        store = homes[takeover.old]
        rest = takeover.new in names and await _not_moved(store, takeover)
        if rest and not await _starts_anew(store, rest.new, rest.given_up_at):
            unfinished.append(rest)
    return unfinished


async def _not_moved(store: Store, takeover: Takeover) -> Takeover | None:
    histories = {history.type: history for history in takeover.types}
    moved = moved_away(await past_moves(store), takeover.old, histories)
    types = [history for history in takeover.types if history.type not in moved]
    return replace(takeover, types=types) if types else None


async def _starts_anew(store: Store, consumer: str, *times: datetime | None) -> bool:
    """Return whether an operator has ended the consumer's wait after the earliest of the times."""
    resumed_at = await last_record(store, START_ANEW, consumer)
    return resumed_at is not None and resumed_at >= min(filter(None, times))


async def awaited_move(
    store: Store,
    consumer: Consumer,
    broker: Broker | None,
    *,
    known: Sequence[Consumer],
    application: Sequence[Consumer],
    waiting_since: datetime | None,
) -> str | None:
    """Return why a consumer may not start yet, as the reason of a pause. Raises StoreError."""
    name, workers = consumer.name, await store.workers()
    resume = f"run `postroom resume {shell.quote(name)}`"
    for found in takeovers(workers, known, application):
        takeover = name in (found.old, found.new) and await _not_moved(store, found)
        if not takeover or not await _is_first_start(store, name, takeover):
            continue
        if await _starts_anew(store, name, takeover.given_up_at, waiting_since):
            continue
        return (
            f"{_WAITS}, because handlers have passed from {takeover.old} to {takeover.new} without "
            f"their ids and messages; run `postroom {' '.join(takeover.command)}` with the new "
            f"code or, if {takeover.new} should handle them anew, {resume} (see {GUIDE})"
        )
    if _gets_history(consumer, broker) and all(worker.consumer != name for worker in workers):
        retired_at = await last_record(store, RETIRE, name)
        if retired_at is None or await _starts_anew(store, name, retired_at):
            return None
        if not any(move.new == name and move.at > retired_at for move in await past_moves(store)):
            return (
                f"{_WAITS}, because it was retired, and would handle all that its broker has "
                f"retained again; if it should, {resume} (see {GUIDE})"
            )
    return None


async def _is_first_start(store: Store, consumer: str, takeover: Takeover) -> bool:
    """Return whether the consumer has yet to run with its part of the takeover."""
    types = [history for history in takeover.types if history.type in takeover.unstarted]
    if consumer == takeover.new:
        return bool(types)
    # Old code after a move looks like the opposite takeover; `moved_handlers` reports that.
    now, moves = await store.now(), moved_away(await past_moves(store), takeover.new, {})
    received = {
        retyped(move.type, move.old, consumer)
        for move in moves.values()
        if move.new == consumer and now - move.at < _NEW_FOR
    }
    return any(not history.is_given_up and history.type not in received for history in types)


def _gets_history(consumer: Consumer, broker: Broker | None) -> bool:
    """Return whether a new group of the consumer receives the messages of the past."""
    source = consumer.source
    if broker is None or broker.features.retention_is_ttl or source.group is not None:
        return False  # a retirement leaves the group that a `Source` names
    return with_defaults(broker).retains_messages and source.start != "latest"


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
