"""Identify stored messages again, after a fix of the consumer's rules or classes.

Invariant: a row gets its key only after the earlier rows have got theirs. Rows without a key lie in
different lanes, so identifying each at its own attempt would apply a key in any order. No row is
queued under its former identity, because reads would skip it and return its successors.

A message that becomes a dead letter during the deploy gets its id only at its replay, and so may
one that comes after 10,000 other dead letters.
"""

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace

from postroom import events
from postroom._internal.cache import BoundedCache
from postroom.consumer.attempts.shared import SharedParts
from postroom.consumer.derived import failure_policy
from postroom.consumer.failures import skip_event
from postroom.consumer.receiving.identifier import Identifier
from postroom.consumer.receiving.identity import UnidentifiedError
from postroom.consumer.result import Unavailable
from postroom.errors import CodecUnavailable, StoreError
from postroom.message import Entry, Message, State
from postroom.store import Query, Store, inbox_route
from postroom.store.outcome import Dead, Outcome, Sent
from postroom.store.waits import running_in

Verdicts = dict[int, Outcome | Unavailable]
"""By seq."""
_PAGE = 100
_UNFINISHED = (State.READY, State.WAITING, State.HELD, State.DEAD)
_DEAD_PAGES = 100
"""How far a starting consumer with rules looks for a dead letter that they identify."""
_ID_CONFLICT = "`ids` gives it the id of a different message; correct the rule, or discard it"


class Reidentification:
    """Rewrites the rows in place, so that they are ordinary rows afterwards."""

    def __init__(self, parts: SharedParts, identifier: Identifier) -> None:
        self._options = parts.options
        self._emit = parts.observers.emit
        self._versions = parts.versions
        self._identifier = identifier
        self._route = inbox_route(parts.options.name)
        self._lock = asyncio.Lock()
        self._rewritten_to = 0
        """The seq that the current scan has reached; 0 between scans."""
        self._outage: CodecUnavailable | None = None
        """What ended the last scan, until `check` has reported it."""
        self._unreported = BoundedCache[int, events.Event]()
        """By seq: why a row is dropped. It may be read several times before it is settled."""

    @property
    def is_scanning(self) -> bool:
        """Whether `rewrite_page` has more rows to look at."""
        return self._rewritten_to > 0

    async def before_subscribing(self) -> None:
        """Give the stored messages their keys, so that no delivery overtakes them.

        Raises CodecUnavailable.
        """
        store = self._options.store
        if self._options.mode != "broker" and self._identifier.is_active:
            with suppress(StoreError):  # each row is checked again when it is read
                if await self._has_outdated_rows(store):
                    await self._rewrite_page(store)
                    while self.is_scanning:
                        await self._rewrite_page(store)

    async def _has_outdated_rows(self, store: Store) -> bool:
        query = Query(route=self._route, states=(State.READY, State.WAITING))
        oldest = await store.find(query, limit=_PAGE)
        # A peer's scan may be under way.
        is_under_way = any(entry.wait_reason == "identified_again" for entry in oldest)
        if is_under_way or any(await self._new_messages(oldest)):
            return True
        query = replace(query, states=(State.DEAD,))
        for _ in range(_DEAD_PAGES if self._identifier.has_rules else 1):
            page = await store.find(query, limit=_PAGE)
            is_outdated = any(await self._new_messages(page))
            if is_outdated or len(page) < _PAGE:
                return is_outdated
            query = replace(query, after_seq=page[-1].seq)
        return False

    async def check(self, store: Store, entries: Sequence[Entry]) -> Verdicts | None:
        """Return the outcomes of the rows that get no attempt; None if one must be rewritten."""
        outage = self._outage
        self._outage = None
        if not entries or self._options.broker is None:
            return {}
        if outage is None:
            try:
                return await self._check(store, entries)
            except CodecUnavailable as error:
                outage = error
        return {entry.seq: Unavailable(outage.reason) for entry in entries}

    def report_dropped(self, entry: Entry) -> None:
        """Emit the event of a row that was settled without an attempt."""
        event = self._unreported.pop(entry.seq, None)
        if event is not None:
            self._emit(event)

    def _identified(self, entry: Entry) -> Message | UnidentifiedError:
        try:
            return self._identifier.of_stored(entry.message)
        except UnidentifiedError as error:
            return error

    async def _check(self, store: Store, entries: Sequence[Entry]) -> Verdicts | None:
        verdicts: Verdicts = {}
        consumer = self._options.name
        identified = await self._identifier.run(lambda: list(map(self._identified, entries)))
        for entry, message in zip(entries, identified, strict=True):
            if isinstance(message, UnidentifiedError):
                verdicts[entry.seq] = self._outcome_of(entry, message)
                continue
            if message is entry.message or entry.unreadable or running_in(entry):
                continue
            other = await self._with_same_id(store, entry, message)
            if other is not None and (other.type, other.payload) == (message.type, message.payload):
                verdicts[entry.seq] = Sent()
                self._unreported[entry.seq] = events.Duplicate(consumer=consumer, message=message)
            elif other is not None:
                verdicts[entry.seq] = Dead(_ID_CONFLICT, blocks=failure_policy(self._options).park)
            else:
                return None
        return verdicts

    def _outcome_of(self, entry: Entry, error: UnidentifiedError) -> Outcome | Unavailable:
        policy = failure_policy(self._options)
        match error.action:
            case "ignore":
                event = skip_event(self._options.name, entry.message, "ignored")
                self._unreported[entry.seq] = event
                return Sent()
            case "pause":
                return Unavailable(error.reason)
            case "retry":
                return policy.retry.decide(entry.attempts + 1, error.reason, blocks=policy.park)
            case _:
                return policy.store(error, entry.attempts + 1)

    async def rewrite_page(self, store: Store) -> None:
        """Begin or continue a scan of all unfinished rows, in their order."""
        try:
            await self._rewrite_page(store)
        except CodecUnavailable as error:
            self._outage = error
            self._rewritten_to = 0

    async def _rewrite_page(self, store: Store) -> None:
        async with self._lock:
            query = Query(route=self._route, states=_UNFINISHED, after_seq=self._rewritten_to)
            page = await store.find(query, limit=_PAGE)
            for entry, message in zip(page, await self._new_messages(page), strict=True):
                if message is not None and not await self._with_same_id(store, entry, message):
                    parks = failure_policy(self._options).park and message.key != entry.message.key
                    await store.reidentify(replace(entry, blocks=entry.blocks or parks), message)
            self._rewritten_to = page[-1].seq if len(page) == _PAGE else 0
        self._versions.wake()  # the rows are due

    async def _new_messages(self, entries: Sequence[Entry]) -> list[Message | None]:
        return await self._identifier.run(lambda: list(map(self._new_message, entries)))

    def _new_message(self, entry: Entry) -> Message | None:
        if entry.unreadable or running_in(entry):
            return None
        try:
            message = self._identifier.of_stored(entry.message, needs_id=entry.state is State.DEAD)
        except UnidentifiedError:  # `check` gives it its outcome
            return None
        return None if message is entry.message else message

    async def _with_same_id(self, store: Store, entry: Entry, message: Message) -> Message | None:
        if message.id == entry.message.id:
            return None
        others = await store.find(Query(route=self._route, ids=[message.id]), limit=1)
        return next((other.message for other in others if other.seq != entry.seq), None)
