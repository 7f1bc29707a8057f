"""Decide how long a stored message waits for the previous version, and when to skip the gap."""

import asyncio
import math
from collections.abc import Awaitable
from contextlib import suppress
from datetime import timedelta

from postroom import events
from postroom._tasks import task_group
from postroom.consumer.applying import Applying
from postroom.consumer.versions import SOON, EarlyError, Versions, waits
from postroom.message import Entry, Message, State
from postroom.observers import Observers
from postroom.outcome import Retry
from postroom.store import Query, Store

_AT_ONCE = timedelta(0)
_SELDOM = timedelta(seconds=30)
_PAGE = 200


class Gaps:
    """Schedules stored messages that arrived before the previous version.

    The transaction that applies a version makes the next one due, if it is already stored. That
    misses a row that is being stored concurrently, so each row is checked again once it is stored.
    Each row is also retried on a timer: soon at first, then after as long as it has already waited.
    """

    def __init__(
        self,
        consumer: str,
        store: Store,
        applying: Applying,
        versions: Versions,
        *,
        observers: Observers,
    ) -> None:
        """Read from `store`, and write through the consumer's own transactions."""
        self._consumer = consumer
        self._store = store
        self._versions = versions
        self._applying = applying
        self._observers = observers
        self._stored: asyncio.Queue[Message] = asyncio.Queue()
        versions.stored = self._stored.put_nowait

    def observe(self, event: events.Event) -> None:
        """Queue a check for each row that the relay has set to wait for a version again."""
        if isinstance(event, events.Retried) and waits(event.error):
            self._stored.put_nowait(event.entry.message)

    async def looked_after(self, work: Awaitable[None]) -> None:
        """Await `work`, and meanwhile wake rows stored while their predecessor was committing."""
        async with task_group() as group:
            looking = group.create_task(self._look_after())
            await work
            looking.cancel()

    async def _look_after(self) -> None:
        while True:
            message = await self._stored.get()
            with suppress(Exception):  # the row has its own retry time
                await self._call(message)

    async def _call(self, message: Message) -> None:
        key, version = message.key, message.version
        if key is None or version is None:
            return
        write = self._applying.write
        # Blocks on any open transaction that is applying the previous version.
        if await write(self._store.passed(self._consumer, key, version - 1)):
            await write(self._store.hurry(self._consumer, key, up_to=version))
            self._versions.wake()

    async def wait(self, entry: Entry, early: EarlyError) -> Retry:
        """Return the message's next retry; skip the gap if it is too old or too large."""
        now = await self._store.now()
        if not early.is_told_by(entry.error):
            self._observers.emit(events.Stored(consumer=self._consumer, message=entry.message))
        since = early.since(entry.error) or now
        left = since + self._versions.patience - now
        delay = min(max(now - since, SOON), _SELDOM)
        if early.far or left <= timedelta(0):
            delay = min(delay, await self._go_on(entry))
        else:
            delay = min(delay, max(left, _AT_ONCE))
        return early.waiting(delay, since)

    async def _go_on(self, entry: Entry) -> timedelta:
        """Skip the versions missing before the lowest stored one; return the next retry delay."""
        first = await self._first(entry)
        key, version = first.message.key, first.message.version
        if key is None or version is None:
            return _SELDOM
        write = self._applying.write
        if await write(self._store.advance(self._consumer, key, version - 1)):
            self._observers.emit(events.GapSkipped(consumer=self._consumer, message=first.message))
        if first.seq == entry.seq:
            return _AT_ONCE
        called = await write(self._store.hurry(self._consumer, key, up_to=version))
        return SOON if called else _SELDOM

    async def _first(self, entry: Entry) -> Entry:
        """Return the key's stored entry with the lowest version, ignoring non-blocking dead ones.

        Continuing with any other entry would make the lower versions stale.
        """
        first, after = entry, 0
        states = (State.READY, State.WAITING, State.HELD, State.DEAD)
        while True:
            query = Query(route=entry.route, key=entry.message.key, states=states, after_seq=after)
            found = await self._store.find(query, limit=_PAGE)
            candidates = (one for one in found if one.blocks or one.state is not State.DEAD)
            first = min((first, *candidates), key=_version)
            if len(found) < _PAGE:
                return first
            after = found[-1].seq


def _version(entry: Entry) -> float:
    version = entry.message.version
    return math.inf if version is None else version
