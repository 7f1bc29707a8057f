"""Make one attempt at a message, whether it was delivered by a broker or stored in the inbox."""

import asyncio
from collections.abc import Awaitable

from postroom import events
from postroom.connections import outage, persistently_async
from postroom.consumer.active import ActiveTasks
from postroom.consumer.applying import Applied, Applying, NotBegunError
from postroom.consumer.declaration import Declaration
from postroom.consumer.excuses import Excuses, UnclearError
from postroom.consumer.failing import reason_of
from postroom.consumer.outcome import Away, Failed, Tried
from postroom.consumer.starts import Starts
from postroom.consumer.versions import Versions
from postroom.errors import SettingsError, printable
from postroom.message import Message
from postroom.observers import Observers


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
