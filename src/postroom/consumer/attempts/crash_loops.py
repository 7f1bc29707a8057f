"""Detect a message that crashes the process, by counting handler starts.

Invariant: a message that kills each process that handles it becomes a dead letter, and the messages
beside it do not.

No `except` catches a kill by the operating system, such as for running out of memory. So a start is
committed before the handler of any message that may have been in flight in a dead process. First
deliveries are not counted.

Most counted messages were only prefetched, so their first start runs concurrently and may share a
batch. A count that was never reset is evidence of a crash, and only such messages take turns,
during which no other handler runs.

A worker that is killed from outside again and again would use up the starts of any message that
takes a while. So the last start waits until its worker has run for two leases.

For example, a worker runs eight calls, and one of them uses all memory. The first start writes
nothing. The second worker sees the expired lease, commits a start count and runs the calls
together, and perhaps five finish. The third finds that count, and runs the other three one at a
time. The fourth finds that `starts` is used up, and makes the remaining call a dead letter. At
SIGTERM a worker resets the counts of its running messages, so a deploy is no crash.

A start is counted for a redelivery, even one that was only prefetched before a clean stop. It is
counted for a key's first stored message or batch after the lease of its lane has expired, and with
`inbox=False` also for the messages behind it. It is also counted for a long attempt's message whose
worker has stopped renewing it. The first crash is not counted for a broker's delivery, or with
`starts` below 3. During a suspect's turn, the other handlers on its event loop wait for up to a
second, or for ten seconds at its last allowed start.
"""

import asyncio
import time
from collections.abc import Awaitable, Callable, Iterator, Mapping
from contextlib import suppress

from postroom._internal.cache import BoundedCache
from postroom._internal.logs import warn_once
from postroom.consumer.attempts.admission import Admission, NotAdmittedError
from postroom.consumer.attempts.request import Attempt
from postroom.consumer.attempts.turns import Turn, Turns, process_turns
from postroom.consumer.concurrency import orders_keyless
from postroom.consumer.failures import LeaseLostError, pause_reason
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
_STABLE_LEASES = 2
_RECHECK = 0.1
_KEEPS_ORDER = (
    "a message without a key was running in repeated crashes, so it and the messages behind it "
    "wait until this worker has run for two leases"
)
_KEEPS_ORDER_FIX = "they continue by themselves; with `key_from`, other keys would not wait"
_RESET = 0
"""No attempt has this number, so recording a start for it resets the message's count."""


class CrashLoopGuard:
    """Counts the starts of a consumer's handlers, and isolates messages that a crash ended."""

    def __init__(self, options: ConsumerOptions, database: ConsumerDatabase) -> None:
        """Allow each attempt at a message `options.starts` starts that never finish."""
        self._consumer = options.name
        self._store = options.store
        self._handlers = options.handlers
        self._max_starts = options.starts
        self._database = database
        self._orders_keyless = orders_keyless(options)
        self._stable_at = time.monotonic() + _STABLE_LEASES * options.lease.total_seconds()
        self._process_turns = process_turns()
        # With one start, every redelivery takes a turn, which must not stop all other messages.
        self._turns = Turns() if options.starts == 1 else self._process_turns
        self._counted: dict[Attempt, Turn] = {}
        """The running attempts whose start is counted."""
        self._resetting = asyncio.Lock()
        self._ended: set[str] = set()
        """Messages with no running handler, whose count is not yet reset in the database."""
        self._started = BoundedCache[str, None]()
        """Messages of a batch that was split, whose start is already counted.

        One that is evicted is counted again, and therefore tried alone.
        """
        self._succeeded = BoundedCache[str, None]()
        """Messages that kept their count, which must not make a duplicate look like a crash.

        The duplicate of an evicted one waits for a turn.
        """

    async def take_turn(self, attempt: Attempt) -> Failed | Unavailable | None:
        """Wait until the attempt may run; `end_turn` must follow.

        Counts the start of a recovered message. Returns the outcome if the message was started too
        often, or if the count fails. Raises NotAdmittedError if admission ends during the wait.
        """
        if not attempt.is_recovered:
            await self._process_turns.share(attempt)
            return None
        name = attempt.name or attempt.message.id
        if name in self._succeeded:
            del self._succeeded[name]
            self._ended.add(name)
        for turn, most in self._allowed_turns(attempt.after_crash):
            attempt.awaits_turn = True
            if turn is Turn.ALONE and most > 1:  # with one start, a redelivery shows no crash
                await self._wait_until_stable(attempt)
            await self._turns.take(attempt, turn, attempt.admission)
            attempt.awaits_turn = False
            try:
                await self._reset_ended()
                allowed = name in self._started or await self._start(name, attempt.number, most)
            except Exception as error:
                self._ended.add(name)  # the start may be committed, and no handler follows
                return Unavailable(pause_reason(error))
            if allowed:
                self._started.pop(name, None)
                self._counted[attempt] = turn
                return None
            self._turns.end(attempt)
        return Failed(
            HandlerNeverEnded(
                f"started {self._max_starts} times, and each time the process ended before the "
                "handler did (out of memory, a crash, or killed from outside), or lost its lease "
                "(frozen, or a coroutine blocked the event loop)"
            )
        )

    async def _wait_until_stable(self, attempt: Attempt) -> None:
        admission = attempt.admission

        async def wait() -> None:
            while time.monotonic() < self._stable_at and admission.is_open():  # noqa: ASYNC110
                await asyncio.sleep(_RECHECK)

        if time.monotonic() < self._stable_at:
            keeps_slot = self._orders_keyless and attempt.message.key is None
            if keeps_slot:
                warn_once(f"consumer {self._consumer}", _KEEPS_ORDER, _KEEPS_ORDER_FIX)
            await (wait() if keeps_slot else admission.wait_without_slot(wait))
            if not admission.is_open():
                raise NotAdmittedError

    async def reset(self, attempt: Attempt, outcome: AttemptOutcome) -> None:
        """Take back the counted start of an attempt that has ended.

        So also for a duplicate, which is redelivered whenever a process dies before its ack, and
        for a success in a later turn: a crash before its settle must not find it at its limit.
        """
        turn = self._counted.get(attempt)
        has_inbox_row = attempt.name is None and self._handlers.uses_inbox(attempt.message)
        if turn is None:
            return
        if outcome is Result.DONE and has_inbox_row and turn is Turn.SHARED:
            self._succeeded[attempt.message.id] = None
            return
        is_lease_lost = isinstance(outcome, Failed) and isinstance(outcome.error, LeaseLostError)
        if is_lease_lost and attempt.has_stalled:
            return  # it may have blocked the event loop, and would do so in each process in turn
        name = attempt.name or attempt.message.id
        try:
            await self._start(name, _RESET, 1)
        except Exception:
            self._ended.add(name)  # retried before the next start

    async def note_stop(self) -> None:
        """Reset the counts of the running attempts: a kill that follows a stop is no crash."""
        for attempt in self._counted:
            if attempt.forced is None:
                self._ended.add(attempt.name or attempt.message.id)
        with suppress(Exception):  # `close` tries again
            await self._reset_ended()

    def end_turn(self, attempt: Attempt) -> None:
        """Let the next turn begin."""
        was_counted = self._counted.pop(attempt, None) is not None
        is_stopped = attempt.outcome is None and self._database.stopping
        if was_counted and is_stopped and attempt.forced is None:
            self._ended.add(attempt.name or attempt.message.id)
        (self._turns if attempt.is_recovered else self._process_turns).end(attempt)

    async def run_batch(
        self,
        recovered: Mapping[int, str],
        work: Callable[[], Awaitable[BatchOutcome]],
        admission: Admission,
    ) -> BatchOutcome:
        """Run `work` in a shared turn, after counting the first start of its recovered messages.

        `recovered` maps their indexes in the batch to their names. If one of them was started
        before, `work` does not run, because that message must be tried alone.
        """
        if recovered and self._max_starts == 1:
            return Split(next(iter(recovered)))  # a single crash would dead-letter all of them
        try:
            if not recovered:
                await self._process_turns.share(work)
                return await work()
            await self._process_turns.take(work, Turn.SHARED, admission)
            outcome = await self._count_first_starts(recovered, admission) or await work()
        finally:
            self._process_turns.end(work)
        if outcome is Result.DONE:
            for name in recovered.values():
                self._started.pop(name, None)
                self._succeeded[name] = None
        return outcome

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

    async def _count_first_starts(
        self, recovered: Mapping[int, str], admission: Admission
    ) -> Split | None:
        first_alone = Split(next(iter(recovered)))
        if not admission.is_open():
            return first_alone
        fresh = {index: name for index, name in recovered.items() if name not in self._started}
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
        return Split(list(fresh)[started]) if started < len(fresh) else None

    async def _reset_ended(self) -> None:
        async with self._resetting:
            for message_id in tuple(self._ended):
                await self._start(message_id, _RESET, 1)
                self._ended.discard(message_id)

    async def _start(self, message_id: str, attempt: int, most: int) -> int:
        statement = self._store.start(self._consumer, message_id, attempt, most=most)
        return await self._database.write(statement)
