"""The one scan behind every list, grouping and change of dead or waiting messages."""

import re
from collections import Counter
from collections.abc import AsyncIterator, Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Self

from postroom._internal.arguments import check_fields
from postroom._internal.user_input import suggestion
from postroom.broker import HasDeadLetters
from postroom.desk.running_rows import are_running, is_handed_over, refusal, running_rows
from postroom.errors import (
    AmbiguousPosition,
    CauseNotFound,
    ConsumerNotFound,
    InvalidOperation,
    MessageNotFound,
    StoreUnavailable,
)
from postroom.message import Entry, State
from postroom.operations.dead.causes import ID_LENGTH, CauseCache
from postroom.operations.dead.sources import (
    NEVER,
    BrokerSource,
    DeadMessage,
    MessageSource,
    StoreSource,
)
from postroom.operations.endpoint_keys import note_numbered_keys
from postroom.operations.groups import consumer_of_group
from postroom.operations.passive import broker_not_read, can_browse
from postroom.operations.running import read_running
from postroom.operations.selection import (
    ALL,
    Selection,
    is_head,
    query_of,
    row_identity,
    spellings,
    stored_ids,
    with_spellings,
)
from postroom.operations.sources import Sources
from postroom.operations.task_types import with_task_type
from postroom.store import consumer_of, inbox_route

_CAUSE_ID = re.compile(rf"[0-9a-f]{{{ID_LENGTH}}}")
_DEAD = (State.DEAD,)


@dataclass(frozen=True, slots=True, kw_only=True)
class Scope:
    """The arguments that select messages."""

    selection: Selection
    broker: str | None = None
    causes: Collection[str] | None = None
    picks: Mapping[str, Collection[str]] | None = None
    """Message ids by route."""
    states: Sequence[State] = _DEAD
    """Ready rows match only in an inbox that is selected or picked."""
    parked: bool = False
    """Only the heads of parked keys."""
    all_groups: bool = False
    """Also read the dead letters of groups whose consumer is neither selected nor given."""
    strict: bool = True
    """An unknown consumer, id or cause is an error; otherwise it matches nothing."""

    def __post_init__(self) -> None:
        """Reject invalid arguments, and spell the ids of the causes as they are printed."""
        check_fields(self, InvalidOperation)
        if self.causes is not None and not self.causes:
            raise InvalidOperation("causes is empty", fix="pass None to select every cause")
        causes = tuple(dict.fromkeys(cause.strip().lower() for cause in self.causes or ()))
        object.__setattr__(self, "causes", causes or None)
        for cause in causes:
            if not _CAUSE_ID.fullmatch(cause):
                raise InvalidOperation(
                    f"{cause[:100]!r} is not the id of a cause",
                    fix=f"give the {ID_LENGTH} hexadecimal digits that identify its group",
                )
        if self.broker is not None and self.selection.consumer is None:
            raise InvalidOperation("broker needs a selection with a consumer")

    @property
    def is_dead(self) -> bool:
        """Whether it selects dead messages, which may also be in a broker."""
        return self.states == _DEAD and not self.parked


class MessageScan:
    """Reads a scope in all databases and brokers; one that is down is a warning of `sources`."""

    def __init__(self, sources: Sources, scope: Scope) -> None:
        """Nothing is read before `open`."""
        self.sources = sources
        self.scope = scope
        self.searched: list[MessageSource] = []
        self.total = 0
        """The number of matches of the last `read`, including those beyond its limit."""
        spelled = with_spellings(scope.selection).ids
        self._ids = None if spelled is None else set(spelled)
        self._route = query_of(scope.selection).route
        # Each group has its own positions, so a position needs a selected consumer.
        self._by_position = scope.strict and scope.selection.consumer is not None
        self._causes = CauseCache()
        self._running: set[tuple[str, str]] = set()
        """The routes and ids of the matching rows that are left out, because they are running."""
        self._now = NEVER

    async def open(self) -> Self:
        """Find where the messages can be, and how their ids are spelled."""
        selection = await with_task_type(self.sources, self.scope.selection, *self.scope.states)
        self.scope = replace(self.scope, selection=selection)
        scope, brokers = self.scope, self.sources.postroom.brokers
        if scope.broker is None:
            self.searched += self._row_sources()
        elif scope.broker not in brokers:
            hint = suggestion(scope.broker, brokers)
            raise InvalidOperation(f"there is no broker {scope.broker!r}", fix=hint)
        if scope.is_dead:
            self.searched += await self._letter_sources()
        elif scope.strict:
            await self.sources.require_consumer(scope.selection.consumer)
        await note_numbered_keys(self.sources, scope.selection.key)
        if State.WAITING in scope.states:
            await self._find_running()
        if self._ids is not None:
            await self._resolve_ids()
        self._warn_of_running(message_id for _, message_id in self._running)
        return self

    async def _find_running(self) -> None:
        self._now = await self.sources.main.store.now()
        for source in self.searched:
            if isinstance(source, StoreSource) and not source.database.down:
                with self.sources.tolerating(source.database):
                    rows = await running_rows(source.database.store, source.query)
                    self._running.update((row.route, row.message.id) for row in rows)

    def _warn_of_running(self, ids: Iterable[str]) -> None:
        if ids := list(ids):
            self.sources.warn("running_skipped", f"left out: {are_running(ids)}")

    def _is_running(self, row: Entry) -> bool:
        identity = row.route, row.message.id
        # For a role that cannot read heartbeats: a live worker keeps its row from falling due.
        if (
            identity not in self._running
            and is_handed_over(row)
            and (row.due_at or NEVER) > self._now
        ):
            self._running.add(identity)
            self._warn_of_running([row.message.id])
        return identity in self._running

    async def read(
        self, limit: int = ALL, *, only: MessageSource | None = None
    ) -> AsyncIterator[tuple[MessageSource, DeadMessage]]:
        """Yield the matches of any cause; it may stop a source after `limit` of them."""
        self.total = 0
        countable = self._ids is None and self.scope.picks is None and not self.scope.parked
        seen = set()
        for source in self.searched if only is None else [only]:
            taken = 0
            with self.sources.tolerating(source.server):
                async for message in source.read():
                    if message.entry is not None and len(self.sources.databases) > 1:
                        if (identity := row_identity(message.entry)) in seen:
                            break  # another URL has reached this database
                        seen.add(identity)
                    if self._matches(message):
                        taken += 1
                        yield source, message
                    if taken == limit and countable and isinstance(source, StoreSource):
                        taken = max(taken, await source.count() - len(self._running))
                        break
            self.total += taken

    def cause(self, message: DeadMessage) -> str:
        """Return what the message's error has in common with others of its group."""
        return self._causes.cause_of((message.error or "").partition("\n")[0])

    def require_causes(self, seen: Collection[str]) -> None:
        """Raise CauseNotFound if a strict scope has a cause whose id is not among these."""
        missing = [cause for cause in self.scope.causes or () if cause not in seen]
        if missing and self.scope.strict:
            problem = f"no matching dead message has the cause {', '.join(missing)}"
            raise self._explained(CauseNotFound(problem, ids=missing))

    def _matches(self, message: DeadMessage) -> bool:
        if message.entry is not None and self._is_running(message.entry):
            return False
        if self.scope.parked and not (message.entry and is_head(message.entry)):
            return False
        return self._ids is None or not self._ids.isdisjoint(self._names(message))

    def _names(self, message: DeadMessage) -> Iterator[str]:
        yield message.message.id
        if self._by_position and message.position is not None:
            yield str(message.position)

    def _ids_on(self, route: str | None) -> set[str] | None:
        if self.scope.picks is None:
            return self._ids
        picked = set(self.scope.picks.get(route or "", ()))
        return picked if self._ids is None else picked & self._ids

    def _row_sources(self) -> Iterator[StoreSource]:
        scope, sources = self.scope, self.sources
        routes: Iterable[str | None] = [self._route] if scope.picks is None else scope.picks
        for route in routes:
            if self._route not in {None, route} or (ids := self._ids_on(route)) == set():
                continue
            consumer = consumer_of(route or "")
            named = consumer is not None and (scope.selection.consumer or scope.picks)
            states = [state for state in scope.states if named or state is not State.READY]
            query = replace(query_of(scope.selection, *states), route=route, ids=sorted(ids or ()))
            if scope.picks is not None or not scope.is_dead:
                yield from (StoreSource(database, query) for database in sources.databases)
            elif route is not None:
                yield StoreSource(sources.inbox(consumer), query)
            else:
                # A consumer's own database adds only the dead rows of its inbox.
                own = {
                    inbox_route(name): home for name, home in sources.homes.items() if home.owner
                }
                yield StoreSource(sources.main, query, skipped=tuple(own))
                yield from (StoreSource(own[inbox], replace(query, route=inbox)) for inbox in own)

    async def _consumers_in_brokers(self) -> Collection[str] | None:
        """Return the consumers whose dead letters can match; None stands for all."""
        scope = self.scope
        everywhere = scope.all_groups or scope.causes
        routes = [self._route or ""] if everywhere or scope.selection.consumer is not None else []
        if scope.picks is not None:
            # A broker may have to read all its dead letters, so ask only for what no row has.
            rows = {(row.route, row.message.id) async for _, row in self.read()}
            picked = {(route, name) for route, ids in scope.picks.items() for name in ids}
            routes = [route for route, _ in picked - rows if self._route in {None, route}]
        elif self._route is None:
            return None if everywhere else [consumer.name for consumer in self.sources.consumers]
        return {name for name in map(consumer_of, routes) if name is not None}

    async def _letter_sources(self) -> list[BrokerSource]:
        sources, postroom = self.sources, self.sources.postroom
        names = await self._consumers_in_brokers()
        if names is not None and not names:
            return []
        queues = await sources.queues(names, broker=self.scope.broker)
        dead = Counter[tuple[str, str, str]]()
        for name, listed in queues.items():
            for queue in sorted(listed, key=lambda queue: queue.group):
                consumer = consumer_of_group(postroom.name, queue.group)
                if names is None or consumer in names or queue.group in names:
                    dead[name, queue.group, consumer] += queue.dead
        if self._by_position:
            await self._require_group([name for name, *_ in dead], sources.group_names(queues))
        readable = []
        for (name, group, consumer), count in dead.items():
            broker = postroom.brokers[name]
            if sources.passive and not can_browse(broker):
                sources.warnings += [broker_not_read(name, group, count)] if count else []
            elif isinstance(broker, HasDeadLetters) and (count or self._by_position):
                ids = None if self._by_position else self._ids_on(inbox_route(consumer))
                receiver = sources.receiver(name, group)
                readable.append(
                    BrokerSource(broker, name, group, consumer, self.scope.selection, ids, receiver)
                )
        return readable

    async def _require_group(self, brokers: Sequence[str], groups: set[str]) -> None:
        """Check the selected consumer, which has a group in these `brokers`."""
        sources, consumer = self.sources, self.scope.selection.consumer or ""
        if len(brokers) > 1 and any(name.isdecimal() for name in self._ids or ()):
            raise AmbiguousPosition(
                f"several brokers have a group {consumer!r}, each with its own positions",
                brokers=brokers,
            )
        if self.scope.broker is not None and brokers:
            return
        denied = any(
            isinstance(sources.postroom.brokers[name], HasDeadLetters) for name in sources.unlisted
        )
        try:
            # A broker that was not listed may have this group.
            possible = {consumer} if denied or sources.incomplete else set()
            await sources.require_consumer(consumer, groups | possible)
        except ConsumerNotFound as error:
            if "kafka" in sources.unlisted.values():
                raise _not_found_outside_kafka(consumer, error) from error
            raise

    async def _resolve_ids(self) -> None:
        scope, consumer = self.scope, self.scope.selection.consumer
        stored = {name async for _, message in self.read() for name in self._names(message)}
        self._ids, missing = stored_ids(scope.selection, stored)
        if missing and scope.strict:
            await self._refuse_running(missing)
            problem = "a parked message" if scope.parked else "among the waiting messages"
            if scope.is_dead:
                problem = "among the dead messages" + (f" of {consumer}" if consumer else "")
            raise self._explained(
                MessageNotFound(f"not {problem}: {', '.join(missing)}", ids=missing)
            )

    async def _refuse_running(self, missing: Sequence[str]) -> None:
        """Name `cancel` for an id that is running, even if its row is ready or it has none."""
        if State.WAITING not in self.scope.states:
            return
        running = {message_id for _, message_id in self._running}
        running.update(
            attempt.message_id
            for attempt in await read_running(self.sources)
            if self._route in {None, inbox_route(attempt.consumer)}
        )
        if named := running.intersection(name for given in missing for name in spellings(given)):
            raise refusal(named)

    def _explained(self, error: MessageNotFound) -> MessageNotFound:
        """Add the warnings to the error, because they say where it was not looked for."""
        for warning in self.sources.notices:
            error.add_note(warning.message)
            if warning.code == "store_unreachable":
                error.__cause__ = StoreUnavailable(warning.message)
        return error


def _not_found_outside_kafka(consumer: str, error: ConsumerNotFound) -> ConsumerNotFound:
    return ConsumerNotFound(
        f"found no consumer {consumer!r} outside Kafka, and Postroom cannot list or change "
        "Kafka's dead letters",
        fix=f'with mode="broker" they are in the topic {consumer}.dead (after the group_prefix, '
        "if one is set): read it with Kafka's tools. In other modes they are in the consumer's "
        f"inbox; {error.fix}",
    )
