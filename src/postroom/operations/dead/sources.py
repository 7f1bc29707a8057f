"""The places that hold dead messages: the rows of a database, and a broker's dead letters."""

import json
from collections.abc import AsyncIterator, Collection, Sequence
from dataclasses import asdict, dataclass, field, replace
from datetime import UTC, datetime
from sys import intern
from typing import Literal, Protocol, runtime_checkable

from postroom._internal.external import error_of
from postroom.broker import DeadLetter, DeadLetterLookup, Keeper
from postroom.desk import Desk
from postroom.errors import StoreError
from postroom.message import Entry, Message, State, made_at
from postroom.operations.changes.change import OperatorDesk
from postroom.operations.groups import consumer_of_group
from postroom.operations.notices import Notice, counted
from postroom.operations.selection import ALL, Selection, count_rows, query_of, scan_rows
from postroom.store import Query, Store, consumer_of, inbox_route

Action = Literal["replay", "discard"]
_BROKER_BATCH = 1000
NEVER = datetime.min.replace(tzinfo=UTC)
"""Stands for a missing time, and sorts first."""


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

    @property
    def route(self) -> str:
        """The route of its row; for a broker's dead letter, the route of its consumer's inbox."""
        return self.entry.route if self.entry else inbox_route(self.consumer or "")


@dataclass(frozen=True, slots=True, kw_only=True)
class DeadRef:
    """A dead message without its content, so that a change can hold very many."""

    source: "DeadLetterSource"
    route: str
    id: str
    position: int
    """Its seq, or its position in the broker."""
    index: int
    """Rises in the order in which its source would replay it."""
    key: str | None
    version: int | None
    parked: bool
    since: datetime
    """When it first took a place in the order of its key, as far as that is known."""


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

    def scan(self, selection: Selection) -> AsyncIterator[DeadMessage]:
        """Yield the matching messages, oldest first."""
        ...

    async def change(self, action: Action, refs: Sequence[DeadRef], desk: OperatorDesk) -> int:
        """Replay or delete exactly these messages, in the source's order; return how many."""
        ...


@dataclass(frozen=True, slots=True, eq=False)
class StoreSource:
    """The dead rows in a database: those of the outbox and of the inboxes."""

    store: Store
    only: str | None = None
    """The one route that `scan` reads."""
    skipped: Collection[str] = ()
    """The routes that `scan` leaves out, because another source has them."""

    async def find(self, selection: Selection, *, limit: int) -> Sequence[DeadMessage]:
        """Return the rows."""
        rows = await self.store.find(query_of(selection, State.DEAD), limit=limit)
        return [message_of_row(entry) for entry in rows]

    async def scan(self, selection: Selection) -> AsyncIterator[DeadMessage]:
        """Yield the rows, reading them page by page."""
        query = query_of(selection, State.DEAD)
        async for entry in scan_rows(self.store, replace(query, route=self.only or query.route)):
            if entry.route not in self.skipped:
                yield message_of_row(entry)

    async def change(self, action: Action, refs: Sequence[DeadRef], desk: OperatorDesk) -> int:
        """Change the rows, in one transaction and audit record for each route."""
        own = desk.on(self.store)
        method = own.replay if action == "replay" else own.discard
        done = 0
        for route in dict.fromkeys(one.route for one in refs):
            ids = [one.id for one in refs if one.route == route]
            done += await method(Query(states=(State.DEAD,), route=route, ids=ids), limit=len(ids))
        return done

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


def message_of_row(entry: Entry) -> DeadMessage:
    """Return a row in the form that it shares with a broker's dead letter."""
    return DeadMessage(
        message=entry.message,
        error=error_of(entry),
        attempts=entry.attempts,
        dead_at=entry.settled_at,
        consumer=consumer_of(entry.route),
        entry=entry,
    )


@runtime_checkable
class _ReportsOrderRisk(Protocol):
    def replay_order_risk(self, group: str) -> str | None: ...


@dataclass(slots=True, eq=False)
class BrokerSource:
    """The dead letters of one consumer group in one broker."""

    broker: Keeper
    name: str
    """The broker's name in the settings."""
    group: str
    step_warnings: list[Notice] = field(default_factory=list)
    """Gets a warning for each change that the audit log could not record, or that risked order."""
    outbox: str | None = None
    """The name of the outbox, whose groups are called `NAME@OUTBOX`."""
    listed: int = 0
    """The number of its dead letters when the broker's queues were listed."""
    ids: Collection[str] | None = None
    """If given, the source has only the dead letters with these message ids."""
    _letters: Sequence[DeadLetter] | None = field(default=None, init=False)
    """Read once: it is costly, and a change should apply to what was previewed."""

    @property
    def consumer(self) -> str:
        """The name of the group's consumer in its inbox."""
        return consumer_of_group(self.outbox, self.group)

    async def find(self, selection: Selection, *, limit: int) -> Sequence[DeadMessage]:
        """Return the dead letters."""
        return [
            DeadMessage(
                message=letter.message,
                error=letter.reason,
                attempts=letter.attempts,
                dead_at=letter.died_at,
                consumer=self.consumer,
                broker=self.name,
                position=letter.position,
            )
            for letter in await self._matching(selection, limit)
        ]

    async def scan(self, selection: Selection) -> AsyncIterator[DeadMessage]:
        """Yield the dead letters; a broker can only return them all at once."""
        for one in await self.find(selection, limit=ALL):
            yield one

    async def change(self, action: Action, refs: Sequence[DeadRef], desk: OperatorDesk) -> int:
        """Change the dead letters, with one audit record."""
        method = self.broker.replay_dead if action == "replay" else self.broker.discard_dead
        count = await method(self.group, [one.position for one in refs], limit=len(refs))
        changed = Selection(consumer=self.consumer, ids=[one.id for one in refs])
        await self._audit(desk, action, changed, count)
        return count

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
        if action == "replay" and count:
            self._warn_of_order()
        given = {name: value for name, value in asdict(selection).items() if value is not None}
        detail = json.dumps({"broker": self.name, **given}, default=str, ensure_ascii=False)
        try:
            await desk.record(action, detail=detail, count=count)
        except StoreError as error:
            message = f"the {action} of {counted(count, 'dead letter')} was not audited: {error}"
            self.step_warnings.append(Notice(code="not_audited", message=message))

    def _warn_of_order(self) -> None:
        broker = self.broker
        if isinstance(broker, _ReportsOrderRisk) and (risk := broker.replay_order_risk(self.group)):
            notice = Notice(code="replay_unlocked", message=risk)
            if notice not in self.step_warnings:
                self.step_warnings.append(notice)

    async def _matching(self, selection: Selection, limit: int) -> list[DeadLetter]:
        if self._letters is None and self.ids is not None:
            self._letters = await letters_with(self.broker, self.group, self.ids)
        elif self._letters is None:
            self._letters = await self.broker.dead_letters(self.group, limit=ALL)
        return [letter for letter in self._letters if _matches(letter, selection)][:limit]

    def _pop(self, letters: Sequence[DeadLetter]) -> list[int]:
        """Drop these letters from the cache, and return their positions."""
        taken = set(map(id, letters))
        self._letters = [one for one in self._letters or () if id(one) not in taken]
        return [letter.position for letter in letters]


async def letters_with(broker: Keeper, group: str, ids: Collection[str]) -> Sequence[DeadLetter]:
    """Return a group's dead letters with these message ids; most brokers must read all."""
    if isinstance(broker, DeadLetterLookup):
        return await broker.dead_letters_with(group, ids)
    return [one for one in await broker.dead_letters(group, limit=ALL) if one.message.id in ids]


def _matches(letter: DeadLetter, selection: Selection) -> bool:
    message = letter.message
    # Each group has its own positions, so a position needs a selected consumer.
    names = {message.id, str(letter.position)} if selection.consumer else {message.id}
    return (
        (not selection.ids or not names.isdisjoint(selection.ids))
        and selection.type in {None, message.type}
        and selection.key in {None, message.key}
        and (selection.since is None or letter.died_at >= selection.since)
        and (selection.until is None or letter.died_at < selection.until)
    )


def ref_of(source: DeadLetterSource, dead: DeadMessage, index: int) -> DeadRef:
    """Return the reference to a message that this source has yielded."""
    message, entry = dead.message, dead.entry
    if entry is None:
        since = made_at(message.id) or dead.dead_at or NEVER
    else:
        since = max(entry.created_at or NEVER, message.deliver_at or NEVER)
    return DeadRef(
        source=source,
        route=intern(dead.route),
        id=message.id,
        position=entry.seq if entry else dead.position or 0,
        index=index,
        key=message.key,
        version=message.version,
        parked=entry is not None and entry.blocks,
        since=since,
    )
