"""List, replay and discard dead messages, whether they are rows or a broker's dead letters."""

import json
from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass, field, replace
from datetime import UTC, datetime, timedelta
from functools import partial
from typing import Protocol

from postroom._clock import span
from postroom.app import Postroom
from postroom.broker import Broker, DeadLetter, Keeper
from postroom.desk import Desk
from postroom.errors import (
    AmbiguousPosition,
    BrokerError,
    ConsumerNotFound,
    InvalidOperation,
    MessageNotFound,
    StoreError,
)
from postroom.message import Entry, Message, State, made_at
from postroom.operations.changes import Plan
from postroom.operations.notices import Notice, broker_title, counted
from postroom.operations.selection import (
    ALL,
    Selection,
    count_rows,
    query_of,
    require_consumer,
    with_spellings,
    with_stored_ids,
)
from postroom.settings import suggestion
from postroom.store import Store, consumer_of

_BROKER_BATCH = 1000
_CHECKED_FOR_ORDER = 1000
"""How many messages of a replay are read to warn about their order."""


@dataclass(frozen=True, slots=True, kw_only=True)
class DeadMessage:
    """A dead message in the database, which has an `entry`, or in a `broker`."""

    message: Message
    error: str | None
    attempts: int
    dead_at: datetime | None
    consumer: str | None
    """The consumer that failed on it; None if it could not be published."""
    entry: Entry | None = None
    """Its row in the database."""
    broker: str | None = None
    """The name of its broker in the settings."""
    position: int | None = None
    """Identifies it in its broker, where several dead letters can have the same id."""


@dataclass(frozen=True, slots=True, kw_only=True)
class DeadMessages:
    """The first dead messages that match a selection."""

    messages: Sequence[DeadMessage]
    """Oldest first."""
    total: int
    """The number of all matches."""
    warnings: Sequence[Notice] = ()
    incomplete: bool = False
    """Whether a broker was unreachable, so that its dead letters were left out."""
    unsearched: Sequence[str] = ()
    """The drivers, such as `kafka`, whose dead letters cannot be listed."""


class DeadLetterSource(Protocol):
    """One place that holds dead messages."""

    async def find(self, selection: Selection, *, limit: int) -> Sequence[DeadMessage]:
        """Return the matching messages, oldest first."""
        ...

    async def count(self, selection: Selection) -> int:
        """Return how many match."""
        ...

    async def count_at_risk(self, selection: Selection, cutoff: datetime) -> int:
        """Return how many matches were created before `cutoff` and may have been handled."""
        ...

    async def replay(
        self, selection: Selection, desk: Desk, /, *, limit: int, dry_run: bool
    ) -> int:
        """Replay the matching messages; return how many."""
        ...

    async def discard(
        self, selection: Selection, desk: Desk, /, *, limit: int, dry_run: bool
    ) -> int:
        """Delete the matching messages; return how many."""
        ...


@dataclass(frozen=True, slots=True)
class StoreSource:
    """The dead rows in the database: those of the outbox and of the inboxes."""

    store: Store

    async def find(self, selection: Selection, *, limit: int) -> Sequence[DeadMessage]:
        """Return the rows."""
        return [
            DeadMessage(
                message=entry.message,
                error=entry.error,
                attempts=entry.attempts,
                dead_at=entry.settled_at,
                consumer=consumer_of(entry.route),
                entry=entry,
            )
            for entry in await self.store.find(query_of(selection, State.DEAD), limit=limit)
        ]

    async def count(self, selection: Selection) -> int:
        """Count the rows."""
        return await count_rows(self.store, query_of(selection, State.DEAD))

    async def count_at_risk(self, selection: Selection, cutoff: datetime) -> int:
        """Count by the rows' creation time.

        Returns 0 for a single consumer: it never handled its dead messages, so a replay cannot
        repeat an effect.
        """
        if selection.consumer is not None:
            return 0
        query = replace(query_of(selection, State.DEAD), created_before=cutoff)
        return await count_rows(self.store, query)

    async def replay(
        self, selection: Selection, desk: Desk, /, *, limit: int, dry_run: bool
    ) -> int:
        """Make the rows ready again."""
        return await desk.replay(query_of(selection, State.DEAD), limit=limit, dry_run=dry_run)

    async def discard(
        self, selection: Selection, desk: Desk, /, *, limit: int, dry_run: bool
    ) -> int:
        """Delete the rows."""
        return await desk.discard(query_of(selection, State.DEAD), limit=limit, dry_run=dry_run)


@dataclass(slots=True)
class BrokerSource:
    """The dead letters of one consumer group in one broker."""

    broker: Keeper
    name: str
    """The broker's name in the settings."""
    group: str
    unaudited: list[Notice] = field(default_factory=list)
    """Gets a warning for each change that the audit log could not record."""
    _letters: Sequence[DeadLetter] | None = field(default=None, init=False)
    """Read once: it is costly, and a change should apply to what was previewed."""

    async def find(self, selection: Selection, *, limit: int) -> Sequence[DeadMessage]:
        """Return the dead letters."""
        return [
            DeadMessage(
                message=letter.message,
                error=letter.reason,
                attempts=letter.attempts,
                dead_at=letter.died_at,
                consumer=letter.group,
                broker=self.name,
                position=letter.position,
            )
            for letter in await self._matching(selection, limit)
        ]

    async def count(self, selection: Selection) -> int:
        """Count the dead letters."""
        return len(await self._matching(selection, ALL))

    async def count_at_risk(self, selection: Selection, cutoff: datetime) -> int:
        """Count by the creation time in the id or, failing that, the time of dead-lettering."""
        letters = await self._matching(selection, ALL)
        return sum((made_at(one.message.id) or one.died_at) < cutoff for one in letters)

    async def replay(
        self, selection: Selection, desk: Desk, /, *, limit: int, dry_run: bool
    ) -> int:
        """Put the dead letters at the end of the group's queue."""
        if dry_run:
            return len(await self._matching(selection, limit))
        done = 0
        # A broker skips letters that it cannot replay, so a batch may count 0.
        while letters := await self._matching(selection, min(limit - done, _BROKER_BATCH)):
            count = await self.broker.replay_dead(
                self.group, self._pop(letters), limit=len(letters)
            )
            await self._audit(desk, "replay", selection, count)
            done += count
        return done

    async def discard(
        self, selection: Selection, desk: Desk, /, *, limit: int, dry_run: bool
    ) -> int:
        """Delete the dead letters."""
        letters = await self._matching(selection, limit)
        if dry_run or not letters:
            return len(letters)
        count = await self.broker.discard_dead(self.group, self._pop(letters), limit=limit)
        await self._audit(desk, "discard", selection, count)
        return count

    async def _audit(self, desk: Desk, action: str, selection: Selection, count: int) -> None:
        """Record a change. It cannot be undone, so a failure to record it is only a warning."""
        given = {name: value for name, value in asdict(selection).items() if value is not None}
        detail = json.dumps({"broker": self.name, **given}, default=str, ensure_ascii=False)
        try:
            await desk.record(action, detail=detail, count=count)
        except StoreError as error:
            message = f"the {action} of {counted(count, 'dead letter')} was not audited: {error}"
            self.unaudited.append(Notice(code="not_audited", message=message))

    async def _matching(self, selection: Selection, limit: int) -> list[DeadLetter]:
        if self._letters is None:
            self._letters = await self.broker.dead_letters(self.group, limit=ALL)
        return [letter for letter in self._letters if _matches(letter, selection)][:limit]

    def _pop(self, letters: Sequence[DeadLetter]) -> list[int]:
        """Drop these letters from the cache, and return their positions."""
        taken = set(map(id, letters))
        self._letters = [one for one in self._letters or () if id(one) not in taken]
        return [letter.position for letter in letters]


def _matches(letter: DeadLetter, selection: Selection) -> bool:
    message = letter.message
    return (
        (not selection.ids or not {message.id, str(letter.position)}.isdisjoint(selection.ids))
        and selection.type in {None, message.type}
        and selection.key in {None, message.key}
        and (selection.since is None or letter.died_at >= selection.since)
        and (selection.until is None or letter.died_at < selection.until)
    )


@dataclass(frozen=True, slots=True)
class _Search:
    """A selection with its ids as they are stored, and the sources that it covers."""

    selection: Selection
    sources: Sequence[DeadLetterSource]
    warnings: Sequence[Notice] = ()
    unaudited: Sequence[Notice] = ()

    @property
    def incomplete(self) -> bool:
        return _any_unreachable(self.warnings)

    async def find(self, limit: int) -> Sequence[DeadMessage]:
        found = [
            one for source in self.sources for one in await source.find(self.selection, limit=limit)
        ]
        if len(self.sources) > 1:
            found.sort(key=lambda one: one.dead_at or datetime.min.replace(tzinfo=UTC))
        return found[:limit]

    async def duplicate_risk(self, retention: timedelta) -> str | None:
        """Guard against replaying messages whose ids consumers may already have pruned."""
        cutoff = datetime.now(UTC) - retention
        old = sum([await source.count_at_risk(self.selection, cutoff) for source in self.sources])
        if not old:
            return None
        return (
            f"{counted(old, 'message')} older than {span(retention)} (retention.inbox): a consumer "
            "that handled a duplicate may have pruned its id, and would repeat the effect"
        )


async def find_dead(
    postroom: Postroom, selection: Selection, broker: str | None, limit: int
) -> DeadMessages:
    """Return the first matches in all sources."""
    search = await _search(postroom, selection, broker)
    found = await search.find(limit)
    total = len(found)
    if total == limit:
        total = sum([await source.count(search.selection) for source in search.sources])
    brokers = () if selection.consumer is None else postroom.brokers.values()
    return DeadMessages(
        messages=tuple(found),
        total=total,
        warnings=tuple(search.warnings),
        incomplete=search.incomplete,
        unsearched=tuple(one.name for one in brokers if not isinstance(one, Keeper)),
    )


async def plan_replay(
    postroom: Postroom, selection: Selection, broker: str | None, limit: int | None
) -> Plan:
    """Plan a replay from each source in turn."""
    search = await _search(postroom, selection, broker)
    first = await search.find(min(ALL if limit is None else limit, _CHECKED_FOR_ORDER))
    return Plan(
        steps=[partial(source.replay, search.selection) for source in search.sources],
        guard=partial(search.duplicate_risk, postroom.settings.retention.inbox),
        warnings=[*search.warnings, *_out_of_order(first)],
        step_warnings=search.unaudited,
        self_batching=True,
        incomplete=search.incomplete,
    )


async def plan_discard(postroom: Postroom, selection: Selection, broker: str | None) -> Plan:
    """Plan a deletion from each source in turn."""
    search = await _search(postroom, selection, broker)
    return Plan(
        steps=[partial(source.discard, search.selection) for source in search.sources],
        warnings=search.warnings,
        step_warnings=search.unaudited,
        incomplete=search.incomplete,
    )


def _out_of_order(dead: Sequence[DeadMessage]) -> list[Notice]:
    """Warn of messages whose key did not wait; handled successors leave no row to check."""
    unblocked = (one.message.key for one in dead if not (one.entry and one.entry.blocks))
    if not (keys := [key for key in unblocked if key is not None]):
        return []
    others = " (and others)" if len(set(keys)) > 1 else ""
    message = (
        f"the key {keys[0][:100]!r}{others} was released or never parked: if later messages of "
        "that key were delivered meanwhile, they have overtaken the dead one, and the replay is "
        "out of order"
    )
    return [Notice(code="out_of_order", message=message)]


async def _search(postroom: Postroom, selection: Selection, broker: str | None) -> _Search:
    """Find the sources, and check that every id is in one of them."""
    consumer = selection.consumer
    if broker is not None and consumer is None:
        raise InvalidOperation("broker needs a selection with a consumer")
    if broker is not None and broker not in postroom.brokers:
        hint = suggestion(broker, postroom.brokers)
        raise InvalidOperation(f"there is no broker {broker!r}", fix=hint)
    spelled = with_spellings(selection)
    if consumer is None:
        search = _Search(spelled, [StoreSource(postroom.store)])
    else:
        search = await _search_consumer(postroom, spelled, consumer, broker)
    if not selection.ids:
        return search
    found = await search.find(ALL)
    stored = {one.message.id for one in found}
    stored |= {str(one.position) for one in found if one.position is not None}
    problem = "not among the dead messages" + ("" if consumer is None else f" of {consumer}")
    try:
        return replace(search, selection=with_stored_ids(selection, stored, problem))
    except MessageNotFound as error:
        for warning in search.warnings:  # they say where it was not looked for
            error.add_note(warning.message)
        raise


async def _search_consumer(
    postroom: Postroom, selection: Selection, consumer: str, broker: str | None
) -> _Search:
    """Find a consumer's dead rows and dead letters, or only its dead letters in one broker."""
    postroom.know([consumer])
    brokers = postroom.brokers if broker is None else {broker: postroom.brokers[broker]}
    groups, warnings = await _groups(brokers)
    own = [one for one in groups if one.group == consumer]
    if broker is None or not own:
        # An unreachable broker may have this group.
        possible = [consumer] if _any_unreachable(warnings) else []
        try:
            names = [*possible, *(one.group for one in groups)]
            warnings += await require_consumer(postroom, consumer, names)
        except ConsumerNotFound as error:
            if any(one.name == "kafka" for one in brokers.values()):
                raise _not_found_outside_kafka(consumer, error) from error
            raise
    if len(own) > 1 and any(each.isdecimal() for each in selection.ids or ()):
        raise AmbiguousPosition(
            f"several brokers have a group {consumer!r}, each with its own positions",
            brokers=[one.name for one in own],
        )
    rows = [StoreSource(postroom.store)] if broker is None else []
    unaudited: list[Notice] = []
    own = [replace(one, unaudited=unaudited) for one in own]
    return _Search(selection, [*rows, *own], warnings, unaudited)


async def _groups(brokers: Mapping[str, Broker]) -> tuple[list[BrokerSource], list[Notice]]:
    """Return a source for each group in each broker, and a notice for each skipped broker."""
    sources: list[BrokerSource] = []
    warnings = []
    for name, broker in brokers.items():
        if not isinstance(broker, Keeper):
            message = f"dead letters in {broker.name} are not listed; use its own tools"
            warnings.append(Notice(code="broker_not_listed", message=message, level="note"))
            continue
        try:
            groups = {queue.group for queue in await broker.queues() if queue.group}
        except BrokerError as error:
            title = broker_title(name)
            message = f"{title} is unreachable, so its dead letters are left out: {error.reason}"
            warnings.append(Notice(code="broker_unreachable", message=message))
        else:
            sources += [BrokerSource(broker, name, group) for group in sorted(groups)]
    return sources, warnings


def _any_unreachable(warnings: Sequence[Notice]) -> bool:
    return any(one.code == "broker_unreachable" for one in warnings)


def _not_found_outside_kafka(consumer: str, error: ConsumerNotFound) -> ConsumerNotFound:
    return ConsumerNotFound(
        f"found no consumer {consumer!r} outside Kafka, and Postroom cannot list or change "
        "Kafka's dead letters",
        fix=f'with mode="broker" they are in the topic {consumer}.dead (after the group_prefix, '
        "if one is set): read it with Kafka's tools. In other modes they are in the consumer's "
        f"inbox; {error.fix}",
    )
