"""Make one attempt at a message, whether it was delivered by a broker or stored in the inbox."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass

from postroom import events
from postroom.connections import outage, persistently_async
from postroom.consumer.cache import Remembered
from postroom.consumer.deduplication import Applied, Applying, NotBegunError
from postroom.consumer.failures import Excuses, UnclearError, pause_reason, reason_of
from postroom.consumer.options import Declaration
from postroom.consumer.ordering import ActiveTasks
from postroom.consumer.versions import Versions
from postroom.errors import HandlerNeverEnded, SettingsError, printable
from postroom.message import Message
from postroom.observers import Observers


@dataclass(frozen=True, slots=True)
class Failed:
    """The handler raised or could not be called; the transaction was rolled back."""

    error: BaseException


@dataclass(frozen=True, slots=True)
class Away:
    """The consumer's database, or another dependency, is unavailable."""

    reason: str


Tried = Applied | Failed | Away


_PATIENCE = 1.0
"""Seconds after which the next task starts even if the current one is still running."""


class Turns:
    """A lock that passes to the next waiter if its holder is slow."""

    def __init__(self) -> None:
        """Start unlocked."""
        self._turn = asyncio.Lock()
        self._long = set[object]()
        """The tasks that exceeded their turn and are still running."""
        self._none_long = asyncio.Event()
        self._none_long.set()

    @asynccontextmanager
    async def next(self, *, alone: bool) -> AsyncIterator[None]:
        """Wait for a turn; with `alone`, also wait until all slow tasks have finished."""
        await self._acquire(alone)
        me = object()
        passing = asyncio.get_running_loop().call_later(_PATIENCE, self._pass_on, me)
        try:
            yield
        finally:
            if me in self._long:
                self._long.remove(me)
                if not self._long:
                    self._none_long.set()
            else:
                passing.cancel()
                self._turn.release()

    async def _acquire(self, alone: bool) -> None:
        await self._turn.acquire()
        while alone and self._long:
            self._turn.release()
            await self._none_long.wait()
            await self._turn.acquire()

    def _pass_on(self, who: object) -> None:
        self._long.add(who)
        self._none_long.clear()
        self._turn.release()


_FIRST = 1
_NONE_OPEN = 0
"""No attempt has this number, so recording a start for it resets the message's count."""


class Starts:
    """Counts the handler starts of messages that may have crashed a process of this consumer."""

    def __init__(self, declared: Declaration, applying: Applying) -> None:
        """Allow each attempt at a message `declared.starts` starts that never finish."""
        self._consumer = declared.name
        self._store = declared.store
        self._most = declared.starts
        self._applying = applying
        self._turns = Turns()
        self._ended: set[str] = set()
        """Messages whose handler has finished, but whose count is not yet reset in the database."""
        self._counted = Remembered[str, None]()
        """Messages of a batch that was split, whose start is already counted.

        One that is evicted is counted again, and therefore tried alone.
        """

    async def together(
        self, names: Mapping[int, str], work: Callable[[], Awaitable[int | None]]
    ) -> int | None:
        """Wait for a turn, then run `work` on these suspects as one batch.

        `names` maps their indexes in the batch to their names. If one of them was started before,
        `work` does not run and that index is returned, because the message must be tried alone.
        Otherwise the result is that of `work`: None if the batch is done.
        """
        if self._most == 1:
            # A single crash would dead-letter all of them.
            return next(iter(names))
        async with self._turns.next(alone=False):
            if self._applying.stopping:
                # No handler will start, and a counted start would look like a crash.
                return next(iter(names))
            fresh = {place: name for place, name in names.items() if name not in self._counted}
            starts = (
                self._store.start(self._consumer, name, _FIRST, most=1) for name in fresh.values()
            )
            try:
                started = await self._applying.write_each(starts) if fresh else 0
            except Exception:
                return next(iter(names))  # the single-message path reports the error
            self._counted.update(dict.fromkeys(list(fresh.values())[:started]))
            if started < len(fresh):
                return list(fresh)[started]
            place = await work()
            if place is None:
                for name in names.values():
                    self._counted.pop(name, None)
            return place

    async def counted(
        self, name: str, attempt: int, work: Callable[[], Awaitable[Tried]], *, marked: bool
    ) -> Tried:
        """Wait for this suspect's turn, then run `work`, unless it was started too often.

        `marked` means that the inbox row is written under `name`; the count then needs no reset
        after a success.
        """
        for alone in (False, True) if self._most > 1 else (True,):
            async with self._turns.next(alone=alone):
                try:
                    await self._take_back()
                    may = name in self._counted or await self._start(
                        name, attempt, most=self._most if alone else self._most - 1
                    )
                except Exception as error:
                    return Away(pause_reason(error))
                if may:
                    return await self._tried(name, work, marked=marked)
        return Failed(
            HandlerNeverEnded(
                f"started {self._most} times, and each time the process ended before the "
                "handler did (no memory left, a crash, or killed from outside)"
            )
        )

    async def _tried(
        self, name: str, work: Callable[[], Awaitable[Tried]], *, marked: bool
    ) -> Tried:
        self._counted.pop(name, None)
        tried = await work()
        # Reset for duplicates too: one is redelivered whenever a process dies before its ack.
        if tried is not Applied.NOW or not marked:
            self._ended.add(name)
            await self._take_back_if_possible()
        return tried

    async def _take_back_if_possible(self) -> None:
        with suppress(Exception):  # retried before the next start
            await self._take_back()

    async def _take_back(self) -> None:
        for message_id in tuple(self._ended):
            await self._start(message_id, _NONE_OPEN, most=1)
            self._ended.discard(message_id)

    async def _start(self, message_id: str, attempt: int, *, most: int) -> int:
        statement = self._store.start(self._consumer, message_id, attempt, most=most)
        return await self._applying.write(statement)


class Trying:
    """Runs a message's handler in a transaction, and distinguishes failures from outages."""

    def __init__(
        self,
        declared: Declaration,
        applying: Applying,
        versions: Versions,
        *,
        active: ActiveTasks,
        observers: Observers,
    ) -> None:
        """Use the consumer's handlers and failure policy."""
        self._consumer = declared.name
        self._handlers = declared.handlers
        self._max_bytes = declared.max_payload_bytes
        self._failures = declared.failures
        self._clock = declared.clock
        self._active = active
        self._applying = applying
        self.starts = Starts(declared, applying)
        self.versions = versions
        self._observers = observers
        self._excuses = Excuses(declared.clock)

    async def attempt(
        self,
        message: Message,
        attempt: int,
        *,
        suspect: bool,
        name: str | None = None,
        in_turn: bool = True,
    ) -> Tried:
        """Apply the message unless it already took effect, and return the outcome.

        A `suspect` message may have crashed a process before; `name` identifies it across processes
        if its id does not. Unless `in_turn` is true, an earlier message of its key may be stored in
        the inbox, in which case this one is stored behind it.
        """
        if not suspect:
            return await self._once(message, attempt, in_turn)
        return await self.starts.counted(
            name or message.id,
            attempt,
            lambda: self._once(message, attempt, in_turn),
            marked=name is None,
        )

    async def _once(self, message: Message, attempt: int, in_turn: bool) -> Tried:
        began = self._clock.elapsed()
        tried = await self._apply(message, attempt, in_turn)
        # `ignore` never applies to Away: ignoring an outage would lose the effect.
        if isinstance(tried, Failed) and self._failures.action(tried.error) == "ignore":
            tried = await self._apply(message, attempt, in_turn, ignored=True)
        if tried is Applied.BEFORE and message.id in self._active.stored:
            tried = Applied.STORED  # stored while it waited for its transaction
        if isinstance(tried, Applied):
            self.committed(tried, message, self._clock.elapsed() - began)
        return tried

    def forget(self, message: Message) -> None:
        """Drop the error history of a message that will not be retried."""
        self._excuses.forget(message.id)

    async def _apply(
        self, message: Message, attempt: int, in_turn: bool, *, ignored: bool = False
    ) -> Tried:
        try:
            handler, event = (
                (None, None) if ignored else self._handlers.of(message, self._max_bytes)
            )
            return await persistently_async(
                lambda: self._applying.apply(handler, event, message, attempt, in_turn=in_turn),
                self._clock,
            )
        except BaseException as error:
            if is_cancelled() or isinstance(error, KeyboardInterrupt):
                raise
            if isinstance(error, NotBegunError) and isinstance(error.__cause__, SettingsError):
                raise error.__cause__ from None
            if (reason := await self._in_time(self._applying.take_back(message))) is not None:
                return Away(reason)
            return await self._judged(message, error)

    def committed(self, applied: Applied, message: Message, seconds: float) -> None:
        """Record that the message's transaction committed, and emit its event."""
        self._excuses.forget(message.id)
        self.versions.committed(message)
        match applied:
            case Applied.NOW:
                event: events.Event = events.Committed(
                    consumer=self._consumer, message=message, seconds=seconds
                )
            case Applied.BEFORE:
                event = events.Duplicate(consumer=self._consumer, message=message)
            case Applied.STORED:
                event = events.Stored(consumer=self._consumer, message=message)
            case Applied.STALE:
                event = events.Duplicate(consumer=self._consumer, message=message, stale=True)
        self._observers.emit(event)

    async def _judged(self, message: Message, error: BaseException) -> Failed | Away:
        looks = _why_away(error)
        if isinstance(error, NotBegunError):
            # The handler has not run, so it cannot have caused this outage error.
            if looks is not None and outage(error) is not None:
                return Away(printable(looks))
            said, error = False, error.__cause__ or error
        else:
            said = self._failures.names(error)
        if looks is not None:
            if not said and self._excuses.first(message.id):
                return Away(printable(looks))
            if (reason := await self._in_time(self._applying.away())) is not None:
                self._excuses.forget(message.id)
                return Away(reason)
            if not said and self._excuses.excuse(message.id):
                return Failed(UnclearError(reason_of(error)))
        if self._failures.action(error) == "pause":
            return Away(reason_of(error))
        return Failed(error)

    async def _in_time(self, asking: Awaitable[str | None]) -> str | None:
        """Return why the database cannot be used now, whether the error is transient or not."""
        try:
            return await self._applying.in_time(asking)
        except Exception as error:
            return reason_of(error)


def _why_away(error: BaseException) -> str | None:
    """Return why the database cannot be used, or None if the error is the handler's."""
    if isinstance(error, NotBegunError) and error.__cause__ is not None:
        return outage(error.__cause__) or reason_of(error.__cause__)
    return outage(error)


def is_cancelled() -> bool:
    """Return whether this task was cancelled, rather than something that the handler awaited."""
    task = asyncio.current_task()
    return task is not None and task.cancelling() > 0
