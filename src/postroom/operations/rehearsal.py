"""Decode stored messages with the consumers' current code, without running a handler."""

from collections import Counter
from collections.abc import Collection, Sequence
from dataclasses import dataclass, replace
from fnmatch import fnmatchcase
from typing import Literal

from postroom.broker import Keeper
from postroom.consumer import Consumer
from postroom.consumer.failures import hide_if_sensitive, reason_of
from postroom.errors import UnknownType
from postroom.message import Entry, Message, State
from postroom.operations.dead.sources import BrokerSource
from postroom.operations.groups import published_topic, receives
from postroom.operations.notices import Notice, counted, first_line
from postroom.operations.passive import can_browse
from postroom.operations.selection import scan_rows
from postroom.operations.sources import Database, Sources
from postroom.route import type_title
from postroom.store import Query, consumer_of

_PAGE = 200
Verdict = Literal["ok", "undecodable", "no_handler"]


@dataclass(frozen=True, slots=True, kw_only=True)
class RehearsedType:
    """The messages of one type that would have the same result at one consumer."""

    type: str
    consumer: str | None
    """None if none of the consumers subscribes to them."""
    result: Verdict
    states: Counter[str]
    """Their number by state; `sent` is the sample."""
    example_id: str
    error: str | None
    """That of the example."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Rehearsal:
    """The result of `Operations.rehearse`."""

    types: Sequence[RehearsedType]
    """Failures first."""
    warnings: Sequence[Notice]
    incomplete: bool
    """Whether a broker or a consumer's database was unreachable."""

    @property
    def failures(self) -> int:
        """How many deliveries would fail, or find no handler."""
        return sum(row.states.total() for row in self.types if row.result != "ok")


class Rehearser:
    """Keeps a count and an example for each type, and no messages."""

    def __init__(
        self, sources: Sources, receivers: Sequence[Consumer], ignore: Collection[str]
    ) -> None:
        """`receivers` are all consumers of the outbox; `sources` has those whose inbox is read."""
        self._sources = sources
        self._receivers = [consumer.within(sources.postroom.routes) for consumer in receivers]
        self._ignore = ignore
        self._has_ignored = False
        self._types: dict[tuple[str, str | None, Verdict], RehearsedType] = {}
        self._unnamed: Counter[str] = Counter()

    async def run(self, sample: int) -> Rehearsal:
        """Decode all unfinished messages, and the newest `sample` sent ones of each database."""
        sources = self._sources
        await sources.each(lambda database: self._read_rows(database, sample))
        for name in {consumer.broker for consumer in sources.consumers if consumer.broker}:
            with sources.tolerating(name):
                await self._read_dead_letters(name)
        for name, count in self._unnamed.items():
            text = f"{name} has {counted(count, 'stored message')}, but is not among the consumers"
            sources.warn("not_checked", text)
        if sample and not self._types:
            text = (
                "nothing was decoded; check the ignored types, and that this is the producer's "
                "application, whose outbox has the sent messages"
            )
            if not self._has_ignored and all(consumer.is_local for consumer in self._receivers):
                text = "nothing was decoded: no call is unfinished, and finished ones are not kept"
            code = "not_checked" if self._has_ignored else "nothing_compared"
            sources.warn(code, text)
        types = sorted(self._types.values(), key=lambda row: (row.result == "ok", row.type))
        return Rehearsal(types=types, warnings=sources.notices, incomplete=sources.incomplete)

    async def _read_rows(self, database: Database, sample: int) -> None:
        store, before = database.abilities.searchable, None
        for state in (state for state in State if state is not State.SENT):
            async for row in scan_rows(database.store, Query(states=[state])):
                self._add_row(database, row)
        if store is None:
            if sample:
                text = f"the driver of {database.title} cannot sample its sent messages"
                self._sources.warn("not_checked", text)
            return
        while sample > 0:
            size = min(sample, _PAGE)
            page = await store.search(Query(states=[State.SENT]), limit=size, before_seq=before)
            for row in page:
                self._add_row(database, row)
            sample, before = (sample - size, page[-1].seq) if page else (0, None)

    async def _read_dead_letters(self, name: str) -> None:
        sources = self._sources
        consumers = [consumer for consumer in sources.consumers if consumer.broker == name]
        broker = sources.postroom.broker_of(consumers[0])
        queues = (await sources.queues(broker=name)).get(name, ())
        with_dead = {queue.group for queue in queues if queue.dead}
        for consumer in (consumer for consumer in consumers if consumer.group in with_dead):
            if isinstance(broker, Keeper) and (can_browse(broker) or not sources.passive):
                async for letter in BrokerSource(
                    broker, name, consumer.group, consumer.name
                ).read():
                    self._add(consumer, letter.message, State.DEAD)
            else:
                text = f"the broker's dead letters of {consumer.name} cannot be read passively"
                sources.warn("broker_not_read", text)

    def _add_row(self, database: Database, row: Entry) -> None:
        postroom, message = self._sources.postroom, row.message
        consumers: Sequence[Consumer | None] = ()
        if (name := consumer_of(row.route)) is not None:
            if not (consumers := [named for named in self._receivers if named.name == name]):
                self._unnamed[name] += 1
        elif database is self._sources.main:
            route = postroom.routes.named(row.route)
            message = replace(message, topic=published_topic(postroom, route, message.topic))
            subscribers = (
                named for named in self._receivers if receives(named, route, message.topic)
            )
            consumers = list(subscribers) or [None]
        for consumer in consumers:
            self._add(consumer, message, row.state, row.unreadable)

    def _add(
        self, consumer: Consumer | None, message: Message, state: State, damage: str | None = None
    ) -> None:
        names = (message.type, type_title(message.type))
        if any(fnmatchcase(name, pattern) for name in names for pattern in self._ignore):
            self._has_ignored = True
            return
        result, error = self._decode(consumer, message, damage)
        key = message.type, consumer.name if consumer else None, result
        if key not in self._types:
            self._types[key] = RehearsedType(
                type=message.type,
                consumer=key[1],
                result=result,
                states=Counter(),
                example_id=message.id,
                error=error and first_line(error),
            )
        self._types[key].states[state.value] += 1

    def _decode(
        self, consumer: Consumer | None, message: Message, damage: str | None
    ) -> tuple[Verdict, str | None]:
        if damage:
            return "undecodable", damage
        if consumer is None:
            return "no_handler", f"none of the consumers subscribes to {message.topic}"
        limits = consumer.limits or self._sources.postroom.settings.limits
        try:
            consumer.handlers.of(message, limits.max_payload_bytes)
            if task := consumer.handlers.task_of(message):
                task.decode(message)
        except Exception as error:  # noqa: BLE001 - a validator or an upcast may raise anything
            hide_if_sensitive(error, [message])
            is_unknown = isinstance(error, UnknownType)
            return "no_handler" if is_unknown else "undecodable", reason_of(error)
        return "ok", None
