"""Resolve a selection of dead messages to the databases and brokers that may hold them."""

import re
from collections import Counter
from collections.abc import AsyncIterator, Collection, Mapping, Sequence
from dataclasses import dataclass, replace

from postroom._internal.arguments import check_fields
from postroom.app import Postroom
from postroom.broker import Broker, Introduced, Keeper
from postroom.consumer import Consumer
from postroom.errors import (
    AmbiguousPosition,
    BrokerError,
    CauseNotFound,
    ConsumerNotFound,
    InvalidOperation,
    ListingUnavailable,
    MessageNotFound,
)
from postroom.operations.dead.causes import ID_LENGTH, cause_id, cause_of
from postroom.operations.dead.sources import (
    NEVER,
    BrokerSource,
    DeadLetterSource,
    DeadMessage,
    StoreSource,
)
from postroom.operations.groups import introduce, own_queues
from postroom.operations.notices import Notice, broker_not_listed, broker_unreachable
from postroom.operations.passive import broker_not_read, can_browse
from postroom.operations.selection import (
    ALL,
    Selection,
    known_consumers,
    quick_stats,
    require_consumer,
    with_spellings,
    with_stored_ids,
)
from postroom.settings import suggestion
from postroom.store import Store, inbox_route

_CAUSE_ID = re.compile(rf"[0-9a-f]{{{ID_LENGTH}}}")


@dataclass(frozen=True, slots=True, kw_only=True)
class Scope:
    """The arguments that select dead messages."""

    selection: Selection
    broker: str | None = None
    causes: Collection[str] | None = None
    consumers: Sequence[Consumer] = ()
    """They are searched in their own stores."""
    passive: bool = False
    """Leave out the dead letters that a broker can only read by taking and returning them."""

    def __post_init__(self) -> None:
        """Reject invalid arguments, and spell the ids of the causes as they are printed."""
        check_fields(self, InvalidOperation)
        if self.causes is not None and not self.causes:
            raise InvalidOperation("causes is empty", fix="pass None to select every cause")
        causes = tuple(dict.fromkeys(one.strip().lower() for one in self.causes or ()))
        object.__setattr__(self, "causes", causes or None)
        object.__setattr__(self, "consumers", tuple(self.consumers))
        for one in causes:
            if not _CAUSE_ID.fullmatch(one):
                raise InvalidOperation(
                    f"{one[:100]!r} is not the id of a cause",
                    fix=f"give the {ID_LENGTH} hexadecimal digits that identify its group",
                )
        if self.broker is not None and self.selection.consumer is None:
            raise InvalidOperation("broker needs a selection with a consumer")

    def check_for_discard(self) -> None:
        """Refuse `consumers` in place of a filter: they add databases, and select nothing."""
        given = self.selection
        if self.consumers and not (self.causes or given.ids or given.consumer or given.route):
            raise InvalidOperation(
                "naming a consumer's object adds its database, but would also delete the dead "
                "messages of every other consumer and route",
                fix=f"select the consumer too: --from {self.consumers[0].name}, or "
                "Selection(consumer=...) in Python",
            )

    @property
    def needs_scan(self) -> bool:
        """Whether a `Query` cannot express it, so that each message must be read."""
        return bool(self.causes or self.consumers)


def cause_id_of(dead: DeadMessage) -> str:
    """Return the id of the group that a dead message belongs to."""
    return cause_id(dead.route, cause_of(dead.error))


@dataclass(frozen=True, slots=True)
class Search:
    """A selection with its ids as they are stored, and the sources that it covers."""

    selection: Selection
    sources: Sequence[DeadLetterSource]
    warnings: Sequence[Notice] = ()
    step_warnings: Sequence[Notice] = ()
    unsearched: Sequence[str] = ()
    """The drivers whose dead letters cannot be listed."""

    @property
    def incomplete(self) -> bool:
        """Whether a broker was unreachable."""
        return _any_unreachable(self.warnings)

    async def find(self, limit: int) -> Sequence[DeadMessage]:
        """Return the oldest matches of a search that needs no scan."""
        found = [
            one for source in self.sources for one in await source.find(self.selection, limit=limit)
        ]
        return self.oldest(found, limit)

    def oldest(self, found: Sequence[DeadMessage], limit: int) -> Sequence[DeadMessage]:
        """Return the oldest of the messages, which are in order within each source."""
        if len(self.sources) > 1:
            found = sorted(found, key=lambda one: one.dead_at or NEVER)
        return found[:limit]

    async def scan(self) -> AsyncIterator[tuple[DeadLetterSource, DeadMessage]]:
        """Yield each match with its source, source by source."""
        for source in self.sources:
            async for dead in source.scan(self.selection):
                yield source, dead

    def require_causes(self, wanted: Collection[str], found: Collection[str]) -> None:
        """Raise CauseNotFound unless all the wanted causes were found."""
        if missing := [one for one in wanted if one not in found]:
            problem = f"no matching dead message has the cause {', '.join(missing)}"
            error = CauseNotFound(problem, ids=missing)
            self.explain(error)
            raise error

    def explain(self, error: MessageNotFound) -> None:
        """Add the warnings to the error, because they say where it was not looked for."""
        for warning in self.warnings:
            error.add_note(warning.message)


async def search_for(postroom: Postroom, scope: Scope, *, all_groups: bool = False) -> Search:
    """Find the sources, and check that every id is in one of them.

    Without a selected consumer, it covers the broker groups of the scope's consumers or, with
    `all_groups` or causes, all of them.
    """
    selection, broker, consumer = scope.selection, scope.broker, scope.selection.consumer
    if broker is not None and broker not in postroom.brokers:
        hint = suggestion(broker, postroom.brokers)
        raise InvalidOperation(f"there is no broker {broker!r}", fix=hint)
    stores = await own_stores(postroom, scope.consumers)
    spelled = with_spellings(selection)
    if consumer is None:
        named = None if all_groups or scope.causes else [one.name for one in scope.consumers]
        introduce(postroom, (one.name for one in scope.consumers))
        search = await _search_all(postroom, spelled, stores, named, passive=scope.passive)
    else:
        search = await _search_consumer(postroom, scope, consumer, stores.get(consumer))
    if not selection.ids:
        return search
    found = [one async for _, one in search.scan()] if stores else await search.find(ALL)
    stored = {one.message.id for one in found}
    stored |= {str(one.position) for one in found if one.position is not None}
    problem = "not among the dead messages" + ("" if consumer is None else f" of {consumer}")
    try:
        return replace(search, selection=with_stored_ids(selection, stored, problem))
    except MessageNotFound as error:
        search.explain(error)
        raise


async def own_stores(postroom: Postroom, consumers: Sequence[Consumer]) -> Mapping[str, Store]:
    """Open the stores of these consumers, and return them by the consumer's name."""
    prepared = [await postroom.prepare(one) for one in consumers]
    return {one.name: one.store for one in prepared if isinstance(one.store, Store)}


async def _search_all(
    postroom: Postroom,
    selection: Selection,
    stores: Mapping[str, Store],
    groups: Collection[str] | None,
    *,
    passive: bool,
) -> Search:
    """Find the dead rows, and the dead letters of these groups; None stands for all groups."""
    inboxes = {inbox_route(name): store for name, store in stores.items()}
    rows = [StoreSource(postroom.store, skipped=tuple(inboxes))] + [
        StoreSource(store, only=route)
        for route, store in inboxes.items()
        if selection.route in {None, route}
    ]
    if selection.route is not None or (groups is not None and not groups):
        return Search(selection, rows)
    await _introduce_known(postroom)
    step_warnings: list[Notice] = []
    found, warnings, denied = await _groups(
        postroom, postroom.brokers, step_warnings, with_dead=True
    )
    letters = [one for one in found if groups is None or one.consumer in groups]
    letters = _readable(letters, warnings) if passive else letters
    return Search(
        selection, [*rows, *letters], warnings, step_warnings, _unsearched(postroom, denied)
    )


async def _search_consumer(
    postroom: Postroom, scope: Scope, consumer: str, store: Store | None
) -> Search:
    """Find a consumer's dead rows and dead letters, or only its dead letters in one broker."""
    selection, broker = with_spellings(scope.selection), scope.broker
    introduce(postroom, [consumer])
    brokers = postroom.brokers if broker is None else {broker: postroom.brokers[broker]}
    step_warnings: list[Notice] = []
    groups, warnings, denied = await _groups(postroom, brokers, step_warnings)
    own = [one for one in groups if consumer in {one.group, one.consumer}]
    if store is None and (broker is None or not own):
        # An unreachable broker may have this group.
        possible = [consumer] if denied or _any_unreachable(warnings) else []
        try:
            names = [*possible, *(name for one in groups for name in (one.group, one.consumer))]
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
    rows = [StoreSource(store or postroom.store)] if broker is None else []
    own = _readable(own, warnings) if scope.passive else own
    return Search(selection, [*rows, *own], warnings, step_warnings, _unsearched(postroom, denied))


async def broker_sources(
    postroom: Postroom, scope: Scope, names: Collection[str] | None, warnings: list[Notice]
) -> list[BrokerSource]:
    """Return the groups with dead letters of these consumers, or of all; adds to `warnings`."""
    if names is None:
        await _introduce_known(postroom)
    introduce(postroom, names or (one.name for one in scope.consumers))
    found, skipped, _ = await _groups(postroom, postroom.brokers, warnings, with_dead=True)
    warnings += skipped
    own = [one for one in found if names is None or one.consumer in names or one.group in names]
    return _readable(own, warnings) if scope.passive else own


async def _introduce_known(postroom: Postroom) -> None:
    """Name the database's consumers to the brokers that need it; counting its rows is slow."""
    if any(isinstance(one, Introduced) for one in postroom.brokers.values()):
        introduce(postroom, known_consumers(await quick_stats(postroom.store)))


def _readable(sources: Sequence[BrokerSource], warnings: list[Notice]) -> list[BrokerSource]:
    """Return the sources that a passive query may read, and warn of the others' dead letters."""
    warnings += [
        broker_not_read(one.name, one.group, one.listed)
        for one in sources
        if one.listed and not can_browse(one.broker)
    ]
    return [one for one in sources if can_browse(one.broker)]


async def _groups(
    postroom: Postroom,
    brokers: Mapping[str, Broker],
    step_warnings: list[Notice],
    *,
    with_dead: bool = False,
) -> tuple[list[BrokerSource], list[Notice], list[str]]:
    """Return a source per group, a notice per skipped broker, and the drivers that deny listing."""
    sources: list[BrokerSource] = []
    warnings, denied = [], []
    for name, broker in brokers.items():
        if not isinstance(broker, Keeper):
            message = f"dead letters in {broker.name} are not listed; use its own tools"
            warnings.append(Notice(code="broker_not_listed", message=message, level="note"))
            continue
        try:
            queues = own_queues(postroom, await broker.queues())
        except ListingUnavailable as error:
            warnings.append(broker_not_listed(name, error.reason))
            denied.append(broker.name)
        except BrokerError as error:
            warnings.append(broker_unreachable(name, error.reason))
        else:
            dead = Counter[str]()
            for one in queues:
                dead[one.group] += one.dead
            sources += [
                BrokerSource(broker, name, group, step_warnings, postroom.name, listed=count)
                for group, count in sorted(dead.items())
                if group and (count or not with_dead)
            ]
    return sources, warnings, denied


def _unsearched(postroom: Postroom, denied: Sequence[str]) -> Sequence[str]:
    others = (one.name for one in postroom.brokers.values() if not isinstance(one, Keeper))
    return (*others, *denied)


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
