"""Find the messages of a preview in all databases and brokers, and put them in order."""

from collections.abc import AsyncIterator, Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from sys import intern
from typing import NamedTuple, TypeVar

from postroom.app import Postroom
from postroom.errors import BrokerError
from postroom.message import Entry, State
from postroom.operations.changes.change import discarded_states
from postroom.operations.changes.model import Action
from postroom.operations.changes.order import in_key_order
from postroom.operations.changes.token import Pin, Place, pin_of
from postroom.operations.dead.causes import CauseCache, cause_id
from postroom.operations.dead.scan import Scope, broker_sources
from postroom.operations.dead.sources import (
    DeadLetterSource,
    DeadMessage,
    DeadRef,
    StoreSource,
    message_of_row,
    ref_of,
)
from postroom.operations.notices import broker_unreachable
from postroom.operations.search import UNSTORABLE, row_identity
from postroom.operations.selection import (
    count_rows,
    query_of,
    scan_rows,
    spellings,
    with_spellings,
)
from postroom.operations.sources import Database, Databases
from postroom.store import Query, Store, consumer_of, inbox_route

T = TypeVar("T")
Picks = Mapping[str, Collection[str]]
"""Message ids by route."""
_IDS_PER_QUERY = 500


class Match(NamedTuple):
    """A message without its payload."""

    pin: Pin
    ref: DeadRef
    type: str
    error: str


@dataclass(slots=True, kw_only=True)
class PreviewSearch:
    """One search; a database or broker that is down adds a warning to `databases`."""

    postroom: Postroom
    databases: Databases
    action: Action
    scope: Scope
    picks: Picks | None
    limit: int
    total: int = field(default=0, init=False)
    others: list[tuple[str, DeadRef]] = field(default_factory=list, init=False)
    """The dead messages with a key that `causes` left out, each with the id of its cause."""
    _matches: list[Match] = field(default_factory=list, init=False)
    _causes: CauseCache = field(default_factory=CauseCache, init=False)
    _seen: set[object] = field(default_factory=set, init=False)

    async def run(self) -> list[Match]:
        """Return the oldest matches up to the limit, with those of each key in their order."""
        await self.databases.each(self._read_rows)
        if self.action in {"replay", "discard"}:
            await self._read_letters()
        self._drop_other_spellings()
        self.total += len(self._matches)
        if self.action in {"retry", "discard_waiting"}:
            ordered = sorted(self._matches, key=lambda one: (one.ref.since, one.ref.index))
            return ordered[: self.limit]
        by_ref = {id(one.ref): one for one in self._matches}
        refs = in_key_order(one.ref for one in self._matches)
        return [by_ref[id(ref)] for ref in refs[: self.limit]]

    async def _read_rows(self, database: Database) -> None:
        source, store = StoreSource(database.store), database.store
        # Dead rows are all read, for their causes and the order of their keys.
        countable = self.action in {"retry", "discard_waiting"} and self._ids() is None
        for query in self._queries():
            taken = 0
            async for entry in read_rows(store, query):
                if not self._covers(database, entry.route):
                    continue
                if row_identity(entry) in self._seen:
                    if countable:
                        break  # another store object has reached this database
                    continue
                self._seen.add(row_identity(entry))
                if self.action == "release" and (not entry.blocks or entry.message.key is None):
                    continue
                place = Place(intern(entry.route), database.owner)
                self._add(place, source, message_of_row(entry), entry.seq)
                taken += 1
                if countable and taken == self.limit:
                    self.total += await count_rows(store, replace(query, after_seq=entry.seq))
                    break

    def _covers(self, database: Database, route: str) -> bool:
        """As in the list of dead letters, a consumer's own database adds only its inbox."""
        if self.picks is not None or self.action not in {"replay", "discard"}:
            return True
        return database is self.databases.homes.get(consumer_of(route) or "", self.databases.all[0])

    def _queries(self) -> Iterator[Query]:
        query = query_of(with_spellings(self.scope.selection))
        if UNSTORABLE.search("".join(filter(None, (query.route, query.key, query.type)))):
            return
        ids = self._ids()
        for route in [query.route] if self.picks is None else self.picks:
            wanted = [one for one in self._ids(route) or () if not UNSTORABLE.search(one)]
            if query.route not in {None, route} or UNSTORABLE.search(route or ""):
                continue
            if wanted or ids is None:
                yield replace(query, states=self._states(route), route=route, ids=wanted)

    def _states(self, route: str | None) -> Sequence[State]:
        if self.action == "discard_waiting":
            named = self.scope.selection.consumer is not None or self.picks is not None
            return discarded_states(ready=named and consumer_of(route or "") is not None)
        return (State.WAITING,) if self.action == "retry" else (State.DEAD,)

    def _ids(self, route: str | None = None) -> set[str] | None:
        """Return the ids that can match on a route, or on any; None stands for all."""
        selected = with_spellings(self.scope.selection).ids
        if self.picks is None:
            return None if selected is None else set(selected)
        routes = self.picks if route is None else [route]
        picked = {one for each in routes for one in self.picks.get(each, ())}
        return picked if selected is None else picked.intersection(selected)

    async def _read_letters(self) -> None:
        selection, warnings = with_spellings(self.scope.selection), self.databases.warnings
        only = query_of(selection).route
        routes = None if only is None else {only}
        if self.picks is not None:
            # A broker may have to read all its dead letters, so ask only for what no row has.
            rows = {(one.ref.route, one.ref.id) for one in self._matches}
            routes = {
                route
                for route, ids in self.picks.items()
                if only in {None, route} and any((route, one) not in rows for one in ids)
            }
        names = None if routes is None else [name for name in map(consumer_of, routes) if name]
        if names is not None and not names:
            return
        for found in await broker_sources(self.postroom, self.scope, names, warnings):
            route = inbox_route(found.consumer)
            source = replace(found, ids=self._ids(route))
            place = Place(route, None, source.name, source.group)
            try:
                letters = [one async for one in source.scan(selection)]
            except BrokerError as error:
                warnings.append(broker_unreachable(source.name, error.reason))
                continue
            for index, letter in enumerate(letters):
                self._add(place, source, letter, index)

    def _add(self, place: Place, source: DeadLetterSource, found: DeadMessage, index: int) -> None:
        ref, causes = ref_of(source, found, index), self.scope.causes
        error = (found.error or "").partition("\n")[0]
        if causes and (cause := self._cause_id(found.route, error)) not in causes:
            if ref.key is not None:
                self.others.append((cause, ref))
            return
        pin = pin_of(self.action, place, found)
        self._matches.append(Match(pin, ref, found.message.type, error))

    def _cause_id(self, route: str, error: str) -> str:
        return cause_id(route, self._causes.cause_of(error))

    def _drop_other_spellings(self) -> None:
        if given := self.scope.selection.ids:
            stored = {one.ref.id for one in self._matches}
            best = {next((one for one in spellings(each) if one in stored), None) for each in given}
            self._matches = [one for one in self._matches if one.ref.id in best]


async def read_rows(store: Store, query: Query) -> AsyncIterator[Entry]:
    """Yield the matching rows of a query that may have very many ids."""
    if not query.ids:
        async for entry in scan_rows(store, query):
            yield entry
    for ids in chunks(query.ids, _IDS_PER_QUERY):
        async for entry in scan_rows(store, replace(query, ids=ids)):
            yield entry


def chunks(items: Iterable[T], size: int) -> Iterator[list[T]]:
    """Split the items into lists of at most `size`."""
    listed = list(items)
    return (listed[start : start + size] for start in range(0, len(listed), size))


async def count_freed(databases: Databases, matches: Sequence[Match]) -> int:
    """Count the other messages that are held behind the heads among the matches."""
    keys: dict[Place, set[str]] = {}
    for pin, ref, _, _ in matches:
        if pin.blocks and pin.state is not State.HELD and ref.key is not None:
            keys.setdefault(pin.place, set()).add(ref.key)
    own = sum(
        one.pin.state is State.HELD and one.ref.key in keys.get(one.pin.place, ())
        for one in matches
    )
    counts = await databases.each(partial(_count_freed, keys))
    return max(sum(counts.values()) - own, 0)


async def _count_freed(keys: Mapping[Place, Collection[str]], database: Database) -> int:
    store, total = database.store, 0
    for place, own in keys.items():
        query = Query(states=(State.HELD,), route=place.route)
        if place.owner != database.owner:
            continue
        # A query per key costs about as much as reading ten rows.
        most = 10 * len(own)
        if await store.discard(query, limit=most, actor="", dry_run=True) < most:
            total += sum([one.message.key in own async for one in scan_rows(store, query)])
        else:
            total += sum([await count_rows(store, replace(query, key=key)) for key in own])
    return total
