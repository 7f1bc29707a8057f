"""List, replay and discard the messages in dead-letter queues.

A replay sends a copy to the end of its session, and then deletes the letter. A letter whose copy is
too large stays dead, as do the later letters of its key. The SDK turns a small long in the copy
into an int.
"""

import asyncio
import heapq
import random
from collections.abc import AsyncIterator, Callable, Coroutine, Iterable, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from datetime import UTC, datetime
from itertools import islice, takewhile
from typing import Any

from azure.core.exceptions import AzureError
from azure.servicebus import ServiceBusReceivedMessage
from azure.servicebus.aio import ServiceBusReceiver
from azure.servicebus.exceptions import MessageLockLostError

from postroom._internal.logs import get_logger
from postroom._internal.tasks import for_each
from postroom.broker import DeadLetter
from postroom.brokers.client import hashed_position, selection
from postroom.brokers.servicebus import errors
from postroom.brokers.servicebus.client import Link, Namespace
from postroom.brokers.servicebus.names import Source
from postroom.brokers.servicebus.publisher import Publisher
from postroom.brokers.servicebus.rejection import letter_of
from postroom.brokers.servicebus.replay import copy_of
from postroom.errors import (
    BrokerError,
    BrokerUnavailable,
    InvalidOperation,
    NotAttempted,
    RefusedForGood,
    RefusedForNow,
    TopologyMissing,
)

_PAGE = 100
_BATCH = 50
_RECEIVE_WAIT = 1.0
_PARTITION_SHIFT = 48
"""The higher bits of a sequence number name its partition. A peek reads only one partition."""
_log = get_logger(__name__)


def position_of(source: Source, raw: ServiceBusReceivedMessage) -> int:
    """Return a hash: each topic has its own sequence numbers, and those can use all 64 bits."""
    name = f"{source.topic} {source.group}".lower() if not source.is_queue else source.topic.lower()
    text = f"{name} {raw.sequence_number} {raw.enqueued_time_utc}"
    return hashed_position(text)


async def read(namespace: Namespace, sources: Sequence[Source], limit: int) -> list[DeadLetter]:
    """Return the oldest dead letters, without locking any."""
    return _oldest(await for_each(sources, lambda one: _read(namespace, one, limit)), limit)


async def remove(
    namespace: Namespace,
    sources: Sequence[Source],
    positions: Sequence[int] | None,
    limit: int,
    publisher: Publisher | None,
) -> int:
    """Delete dead letters and return how many; with a publisher, send a copy of each first.

    A letter whose copy is refused stays dead, as do the later ones of its key. That is logged, or
    raised as InvalidOperation if no letter could be replayed.
    """
    if positions is not None:
        limit = min(limit, len(set(positions)))
    found = await for_each(sources, lambda one: _read(namespace, one, limit, positions))
    chosen = {letter.position for letter in _oldest(found, limit)}
    count = 0
    refusals: list[str] = []
    for source, letters in zip(sources, found, strict=True):
        if wanted := [letter.position for letter in letters if letter.position in chosen]:
            async with _open(namespace, source) as queue:
                removal = _Removal(queue, wanted, publisher)
                count += await removal.run()
                refusals += removal.refusals
    if refusals and not count:
        raise InvalidOperation(refusals[0], fix="handle it by other means, then discard it")
    for refusal in refusals:
        _log.warning("%s", refusal)
    return count


def _oldest(found: Iterable[Sequence[DeadLetter]], limit: int) -> list[DeadLetter]:
    """Merge the letters of several sources; each keeps the order in which it was sent."""
    return list(islice(heapq.merge(*found, key=lambda letter: letter.died_at), max(limit, 0)))


async def _read(
    namespace: Namespace, source: Source, limit: int, positions: Sequence[int] | None = None
) -> list[DeadLetter]:
    if limit < 1:
        return []
    try:
        async with _open(namespace, source) as queue:
            return await queue.peek(limit, positions)
    except TopologyMissing:
        return []


@asynccontextmanager
async def _open(namespace: Namespace, source: Source) -> AsyncIterator[_Queue]:
    now = asyncio.get_running_loop().time
    until, link = now() + namespace.timeout, None
    async with AsyncExitStack() as stack:
        while link is None:
            try:
                link = await stack.enter_async_context(namespace.dead_letter_queue(source))
            except BrokerUnavailable as error:
                if not errors.is_throttled(error.__cause__ or error) or now() > until:
                    raise
                await asyncio.sleep(errors.THROTTLE_PAUSE)
        yield _Queue(link, source, namespace.timeout)


class _Queue:
    """An open dead-letter queue, whose requests wait out throttling."""

    def __init__(self, link: Link[ServiceBusReceiver], source: Source, timeout: float) -> None:
        self.source = source
        self.timeout = timeout
        self.now = asyncio.get_running_loop().time
        self._link = link
        self._sdk = link.sdk

    async def peek(self, limit: int, positions: Iterable[int] | None) -> list[DeadLetter]:
        selected, start = selection(positions), 1
        found: list[DeadLetter] = []
        # A short page is not the end: the service also limits a page's size in bytes.
        while len(found) < limit and (
            page := await self._page(start, min(_PAGE, limit) if positions is None else _PAGE)
        ):
            start = max(raw.sequence_number or 0 for raw in page) + 1
            for raw in page:
                position = position_of(self.source, raw)
                if selected(position):
                    found.append(letter_of(raw, self.source, position))
        if start >> _PARTITION_SHIFT and positions is None:
            _log.warning(
                "%s is partitioned, so some dead letters may be missing here: compare with the "
                "count in `postroom status`",
                self.source,
            )
        return found[:limit]

    async def receive(self, count: int) -> list[ServiceBusReceivedMessage]:
        return await self._call(
            lambda: self._sdk.receive_messages(count, _RECEIVE_WAIT), extra=_RECEIVE_WAIT
        )

    async def complete(self, raw: ServiceBusReceivedMessage) -> bool:
        """Delete a letter; return False if its lock was lost."""
        try:
            await self._call(lambda: self._sdk.complete_message(raw))
        except MessageLockLostError:
            return False
        return True

    async def abandon(self, raw: ServiceBusReceivedMessage) -> None:
        with suppress(MessageLockLostError):
            await self._call(lambda: self._sdk.abandon_message(raw))

    async def _page(self, start: int, count: int) -> list[ServiceBusReceivedMessage]:
        return await self._call(lambda: self._sdk.peek_messages(count, sequence_number=start))

    async def _call[T](self, request: Callable[[], Coroutine[Any, Any, T]], extra: float = 0) -> T:
        until = self.now() + self.timeout
        while True:
            try:
                return await self._link.call(request(), self.timeout + extra)
            except AzureError as error:
                if not errors.is_throttled(error) or self.now() + errors.THROTTLE_PAUSE > until:
                    raise
            await asyncio.sleep(errors.THROTTLE_PAUSE)


class _Removal:
    """Removes letters strictly in order, which also keeps two operators from reordering them.

    The service delivers only the next unlocked letter, so those before a wanted one stay locked.
    """

    def __init__(self, queue: _Queue, wanted: Sequence[int], publisher: Publisher | None) -> None:
        self._queue = queue
        self._publisher = publisher
        self._wanted = dict.fromkeys(wanted)
        self._held: dict[int, ServiceBusReceivedMessage] = {}
        self._seen: set[int] = set()
        self._sent: set[int] = set()
        self._stopped_keys: set[str] = set()
        self._count = 0
        self._progress_at = queue.now()
        self.refusals: list[str] = []

    async def run(self) -> int:
        while True:
            try:
                await self._scan()
            finally:
                await self._give_back()
            if self._wanted:
                # Another receiver has removed or locked the next letter.
                left = await self._queue.peek(len(self._wanted), self._wanted)
                if len(left) < len(self._wanted):
                    self._wanted = dict.fromkeys(letter.position for letter in left)
                    self._progress_at = self._queue.now()
            if not self._wanted:
                return self._count
            if self._stalled():
                raise BrokerUnavailable(
                    f"{len(self._wanted)} dead letters of {self._queue.source} could not be locked "
                    f"({self._count} others are done): another operator or an interrupted command "
                    "holds them, or the lock duration is too short; try again after that duration"
                )
            await asyncio.sleep(random.random())  # noqa: S311 - two operators must not keep step

    def _stalled(self) -> bool:
        return self._queue.now() - self._progress_at > self._queue.timeout

    async def _scan(self) -> None:
        while self._wanted and not self._stalled():
            # Ask for little more than is needed, but speed up while passing over other letters.
            count = min(_BATCH, len(self._wanted) + len(self._held))
            if not (batch := await self._queue.receive(count)):
                return
            received = {position_of(self._queue.source, raw): raw for raw in batch}
            self._held |= received
            if not self._seen.issuperset(received):
                self._seen.update(received)
                self._progress_at = self._queue.now()
            while ready := list(islice(takewhile(self._is_held, self._wanted), _BATCH)):
                await self._remove(ready)

    def _is_held(self, position: int) -> bool:
        until = self._held[position].locked_until_utc if position in self._held else None
        return until is not None and until > datetime.now(UTC)

    async def _remove(self, positions: Sequence[int]) -> None:
        outage = None
        if self._publisher is not None:
            unsent = [one for one in positions if one not in self._sent]
            outage = await self._send(self._publisher, unsent)
            positions = [one for one in positions if one in self._sent]
        for position in positions:
            # After a lost lock the letter arrives again, and its copy is not sent twice.
            if await self._queue.complete(self._held.pop(position)):
                del self._wanted[position]
                self._count += 1
                self._progress_at = self._queue.now()
        if outage is not None:
            raise BrokerUnavailable(
                f"the replay stopped after {self._count} dead letters of {self._queue.source}, "
                f"and the others stay dead: {outage.reason}"
            ) from outage

    async def _send(self, publisher: Publisher, positions: Sequence[int]) -> BrokerError | None:
        """Send copies; return the error that prevents sending more."""
        source = self._queue.source
        outage: BrokerError | None = None
        copies = {one: copy_of(self._held[one], source, one) for one in positions}
        sendable = [one for one in positions if copies[one].key not in self._stopped_keys]
        until = self._queue.now() + self._queue.timeout
        sent = await publisher.publish([copies[one] for one in sendable], until)
        results = dict(zip(sendable, sent, strict=True))
        for position, copy in copies.items():
            result = results.get(position)
            if copy.key in self._stopped_keys:
                del self._wanted[position]
            elif result is None:
                self._sent.add(position)
            elif isinstance(result, RefusedForNow) and not result.count_attempt:
                outage = BrokerUnavailable(result.reason)  # no other copy can be sent either
            elif isinstance(result, RefusedForGood | RefusedForNow):
                del self._wanted[position]
                self._refuse(position, copy.key, result)
            elif outage is None or isinstance(outage, NotAttempted):
                outage = result
        return outage

    def _refuse(self, position: int, key: str | None, error: BrokerError) -> None:
        later = ""
        if key is not None:
            self._stopped_keys.add(key)
            later = ", with the later ones of its key"
        self.refusals.append(
            f"dead letter {position} of {self._queue.source} stays dead{later}, because its copy, "
            f"which has a few more properties, was refused: {error.reason}"
        )

    async def _give_back(self) -> None:
        """Unlock the other letters; if that fails, their locks expire."""
        held, self._held = self._held, {}
        with suppress(AzureError, TimeoutError, BrokerUnavailable):
            for raw in held.values():
                await self._queue.abandon(raw)
