"""Detect a message that crashes the process, by counting handler starts.

No `except` catches a kill by the operating system, such as for running out of memory. So a start is
committed before the handler of any message that may have been in flight in a dead process. First
deliveries are not counted.

Most counted messages were only prefetched, so their first start runs concurrently and may share a
batch. A count that was never reset is evidence of a crash, and only such messages take turns,
during which no other handler runs.

A slow or hung handler must not block all the others, so after a while the next turn starts anyway,
and a crash then counts against both. But a message's last allowed start waits until no other
counted message is running, so that it is not dead-lettered for another one's crash.
"""

import asyncio
import math
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Mapping
from contextlib import asynccontextmanager, suppress
from enum import Enum, auto
from typing import TypeVar

from postroom._internal.cache import BoundedCache
from postroom.consumer.database import ConsumerDatabase
from postroom.consumer.failures import pause_reason
from postroom.consumer.options import ConsumerOptions
from postroom.consumer.result import AttemptOutcome, Failed, Result, Unavailable
from postroom.errors import HandlerNeverEnded

T = TypeVar("T")

_MAX_HOLD = 1.0
"""Seconds after which the next turn starts even if the current one is still running."""
_LAST_HOLD_FACTOR = 10
"""A last start is protected this many times as long."""
_POLL = 0.005
_CLOSE_TIMEOUT = 2.0
_FIRST_ATTEMPT = 1
_RESET = 0
"""No attempt has this number, so recording a start for it resets the message's count."""


class _Turn(Enum):
    SHARED = auto()
    EXCLUSIVE = auto()
    """Waits for all holders except slow ones."""
    ALONE = auto()
    """Also waits for slow holders."""


class _TimedLock:
    """A readers-writer lock that stops waiting for a holder that is slow."""

    def __init__(self) -> None:
        self._queue = asyncio.Lock()
        self._holders: dict[asyncio.Future[None], tuple[_Turn, float]] = {}
        """By the future of its release: each holder's turn, and when it counts as slow."""
        self._uncounted: dict[object, float] = {}
        """When each running call of `share` began."""

    async def share(self, work: Callable[[], Awaitable[T]]) -> T:
        """Run the work like a shared holder, but cheaply; no turn waits for it once it is slow."""
        if self._holders or self._queue.locked():
            await self._wait(_Turn.SHARED)
        self._uncounted[work] = time.monotonic()
        try:
            return await work()
        finally:
            del self._uncounted[work]

    @asynccontextmanager
    async def hold(self, turn: _Turn) -> AsyncIterator[None]:
        """Wait for the turn, and hold it during the block."""
        await self._wait(turn)
        while turn is _Turn.ALONE and self._holders:
            await asyncio.wait(self._holders)  # outside the queue, so that others can pass
            await self._wait(turn)
        loop = asyncio.get_running_loop()
        released = loop.create_future()
        seconds = _MAX_HOLD * (_LAST_HOLD_FACTOR if turn is _Turn.ALONE else 1)
        self._holders[released] = turn, loop.time() + seconds
        try:
            yield
        finally:
            del self._holders[released]
            released.set_result(None)

    async def _wait(self, turn: _Turn) -> None:
        async with self._queue:
            for released, (held, slow_at) in tuple(self._holders.items()):
                remaining = slow_at - asyncio.get_running_loop().time()
                if remaining > 0 and not (turn is held is _Turn.SHARED):
                    await asyncio.wait((released,), timeout=remaining)
            while turn is not _Turn.SHARED and self._is_shared():  # noqa: ASYNC110 - rare
                await asyncio.sleep(_POLL)

    def _is_shared(self) -> bool:
        return time.monotonic() < max(self._uncounted.values(), default=-math.inf) + _MAX_HOLD


class CrashLoopGuard:
    """Counts the starts of a consumer's handlers, and isolates messages that a crash ended."""

    def __init__(self, options: ConsumerOptions, database: ConsumerDatabase) -> None:
        """Allow each attempt at a message `options.starts` starts that never finish."""
        self._consumer = options.name
        self._store = options.store
        self._max_starts = options.starts
        self._database = database
        self._lock = _TimedLock()
        self._resetting = asyncio.Lock()
        self._ended: set[str] = set()
        """Messages with no running handler, whose count is not yet reset in the database."""
        self._started = BoundedCache[str, None]()
        """Messages of a batch that was split, whose start is already counted.

        One that is evicted is counted again, and therefore tried alone.
        """

    def run_uncounted(self, work: Callable[[], Awaitable[T]]) -> Awaitable[T]:
        """Run the work of first deliveries, outside the turns of others."""
        # With one start, every redelivery takes a turn, which would stop the whole consumer.
        return work() if self._max_starts == 1 else self._lock.share(work)

    async def run_batch(
        self, names: Mapping[int, str], work: Callable[[], Awaitable[int | None]]
    ) -> int | None:
        """Count the first start of these messages, then run `work` on them as one batch.

        `names` maps their indexes in the batch to their names. If one of them was started before,
        `work` does not run and that index is returned, because the message must be tried alone.
        Otherwise the result is that of `work`: None if the batch is done.
        """
        if self._max_starts == 1:
            # A single crash would dead-letter all of them.
            return next(iter(names))
        async with self._lock.hold(_Turn.SHARED):
            if self._database.stopping:
                return next(iter(names))
            fresh = {index: name for index, name in names.items() if name not in self._started}
            starts = (
                self._store.start(self._consumer, name, _FIRST_ATTEMPT, most=1)
                for name in fresh.values()
            )
            try:
                started = await self._database.write_each(starts) if fresh else 0
            except Exception:
                self._ended.update(fresh.values())
                return next(iter(names))  # the single-message path reports the error
            self._started.update(dict.fromkeys(list(fresh.values())[:started]))
            if started < len(fresh):
                return list(fresh)[started]
            index = await work()
            if index is None:
                for name in names.values():
                    self._started.pop(name, None)
            return index

    async def run(
        self,
        name: str,
        attempt: int,
        work: Callable[[], Awaitable[AttemptOutcome]],
        *,
        marked: bool,
        after_crash: bool = False,
    ) -> AttemptOutcome:
        """Count the message's start and run `work`, unless it was started too often.

        `marked` means that the inbox row is written under `name`; a first count then needs no reset
        after a success. `after_crash` means that its owner is known to have died, which counts as
        one start.
        """
        for turn, most in self._turns(after_crash):
            async with self._lock.hold(turn):
                try:
                    await self._reset_ended()
                    allowed = name in self._started or await self._start(name, attempt, most=most)
                except Exception as error:
                    self._ended.add(name)  # the start may be committed, and no handler follows
                    return Unavailable(pause_reason(error))
                if allowed:
                    # A crash before the settle must not find a handled message at its limit.
                    keep_count = marked and turn is _Turn.SHARED
                    return await self._run_and_reset(name, work, keep_count=keep_count)
        return Failed(
            HandlerNeverEnded(
                f"started {self._max_starts} times, and each time the process ended before the "
                "handler did (out of memory, a crash, or killed from outside)"
            )
        )

    async def close(self) -> None:
        """Reset the counts that would make a clean stop look like a crash."""
        if names := sorted({*self._ended, *self._started}):
            # `write_each` would stop at a count that has reached its limit.
            resets = (self._store.start(self._consumer, n, _RESET, most=2**31 - 1) for n in names)
            with suppress(Exception):  # those messages then take turns
                async with asyncio.timeout(_CLOSE_TIMEOUT):
                    await self._database.write_each(resets)

    def _turns(self, after_crash: bool) -> Iterator[tuple[_Turn, int]]:
        """Yield each kind of turn, with the highest start that may use it."""
        before_last = self._max_starts - 1
        if after_crash and before_last > 1:  # never at the cost of the shared turn
            before_last -= 1
        if before_last >= 1:
            yield _Turn.SHARED, 1
        if before_last > 1:
            yield _Turn.EXCLUSIVE, before_last
        yield _Turn.ALONE, before_last + 1

    async def _run_and_reset(
        self, name: str, work: Callable[[], Awaitable[AttemptOutcome]], *, keep_count: bool
    ) -> AttemptOutcome:
        self._started.pop(name, None)
        outcome = await work()
        # Reset for duplicates too: one is redelivered whenever a process dies before its ack.
        if outcome is not Result.DONE or not keep_count:
            try:
                await self._start(name, _RESET, most=1)
            except Exception:
                self._ended.add(name)  # retried before the next start
        return outcome

    async def _reset_ended(self) -> None:
        async with self._resetting:
            for message_id in tuple(self._ended):
                await self._start(message_id, _RESET, most=1)
                self._ended.discard(message_id)

    async def _start(self, message_id: str, attempt: int, *, most: int) -> int:
        statement = self._store.start(self._consumer, message_id, attempt, most=most)
        return await self._database.write(statement)
