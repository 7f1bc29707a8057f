"""Detect a message that crashes the process, by counting handler starts.

No `except` catches a kill by the operating system, such as for running out of memory. So a start is
committed before the handler of any message that may have been in flight in a dead process. First
deliveries are not counted.

Most counted messages were only prefetched, so their first start runs concurrently and may share a
batch. A count that was never reset is evidence of a crash, and only such messages take turns,
during which no other handler runs.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterator, Mapping
from contextlib import suppress

from postroom._internal.cache import BoundedCache
from postroom.consumer.attempts.admission import Admission
from postroom.consumer.attempts.turns import Turn, Turns, process_turns
from postroom.consumer.failures import pause_reason
from postroom.consumer.options import ConsumerOptions
from postroom.consumer.result import (
    AttemptOutcome,
    BatchOutcome,
    Failed,
    Result,
    Split,
    Unavailable,
)
from postroom.consumer.transactions.database import ConsumerDatabase
from postroom.errors import HandlerNeverEnded

_CLOSE_TIMEOUT = 2.0
_FIRST_ATTEMPT = 1
_RESET = 0
"""No attempt has this number, so recording a start for it resets the message's count."""


class CrashLoopGuard:
    """Counts the starts of a consumer's handlers, and isolates messages that a crash ended."""

    def __init__(self, options: ConsumerOptions, database: ConsumerDatabase) -> None:
        """Allow each attempt at a message `options.starts` starts that never finish."""
        self._consumer = options.name
        self._store = options.store
        self._max_starts = options.starts
        self._database = database
        # With one start, every redelivery takes a turn, which must not stop all other messages.
        self._turns = Turns() if options.starts == 1 else process_turns()
        self._resetting = asyncio.Lock()
        self._ended: set[str] = set()
        """Messages with no running handler, whose count is not yet reset in the database."""
        self._started = BoundedCache[str, None]()
        """Messages of a batch that was split, whose start is already counted.

        One that is evicted is counted again, and therefore tried alone.
        """

    async def run_batch(
        self,
        names: Mapping[int, str],
        work: Callable[[], Awaitable[BatchOutcome]],
        admission: Admission,
    ) -> BatchOutcome:
        """Count the first start of these messages, then run `work` on them as one batch.

        `names` maps their indexes in the batch to their names. If one of them was started before,
        `work` does not run, because that message must be tried alone.
        """
        first_alone = Split(next(iter(names)))
        if self._max_starts == 1:
            # A single crash would dead-letter all of them.
            return first_alone
        async with self._turns.hold(Turn.SHARED, admission):
            if not admission.is_open():
                return first_alone
            fresh = {index: name for index, name in names.items() if name not in self._started}
            starts = (
                self._store.start(self._consumer, name, _FIRST_ATTEMPT, most=1)
                for name in fresh.values()
            )
            try:
                started = await self._database.write_each(starts) if fresh else 0
            except Exception:
                self._ended.update(fresh.values())
                return first_alone  # the single-message path reports the error
            self._started.update(dict.fromkeys(list(fresh.values())[:started]))
            if started < len(fresh):
                return Split(list(fresh)[started])
            outcome = await work()
            if outcome is Result.DONE:
                for name in names.values():
                    self._started.pop(name, None)
            return outcome

    async def run(
        self,
        name: str,
        attempt: int,
        work: Callable[[], Awaitable[AttemptOutcome]],
        *,
        marked: bool,
        after_crash: bool = False,
        admission: Admission | None = None,
    ) -> AttemptOutcome:
        """Count the message's start and run `work`, unless it was started too often.

        `marked` means that the inbox row is written under `name`; a first count then needs no reset
        after a success. `after_crash` means that its owner is known to have died, which counts as
        one start. Raises NotAdmittedError if `admission` ends during the wait for a turn.
        """
        for turn, most in self._allowed_turns(after_crash):
            async with self._turns.hold(turn, admission or Admission()):
                try:
                    await self._reset_ended()
                    allowed = name in self._started or await self._start(name, attempt, most=most)
                except Exception as error:
                    self._ended.add(name)  # the start may be committed, and no handler follows
                    return Unavailable(pause_reason(error))
                if allowed:
                    # A crash before the settle must not find a handled message at its limit.
                    keep_count = marked and turn is Turn.SHARED
                    return await self._run_and_reset(name, work, keep_count=keep_count)
        return Failed(
            HandlerNeverEnded(
                f"started {self._max_starts} times, and each time the process ended before the "
                "handler did (out of memory, a crash, or killed from outside)"
            )
        )

    async def close(self) -> None:
        """Reset the counts that would make a clean stop look like a crash."""
        names = sorted({*self._ended, *self._started})
        if names:
            # `write_each` would stop at a count that has reached its limit.
            resets = (self._store.start(self._consumer, n, _RESET, most=2**31 - 1) for n in names)
            with suppress(Exception):  # those messages then take turns
                async with asyncio.timeout(_CLOSE_TIMEOUT):
                    await self._database.write_each(resets)

    def _allowed_turns(self, after_crash: bool) -> Iterator[tuple[Turn, int]]:
        """Yield each kind of turn, with the highest start that may use it."""
        before_last = self._max_starts - 1
        if after_crash and before_last > 1:  # never at the cost of the shared turn
            before_last -= 1
        if before_last >= 1:
            yield Turn.SHARED, 1
        if before_last > 1:
            yield Turn.EXCLUSIVE, before_last
        yield Turn.ALONE, before_last + 1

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
