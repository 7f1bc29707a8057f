"""Detect a message that crashes the process, to break the crash loop.

No `except` catches a kill by the operating system, such as for running out of memory. So for any
message that may have been in flight in a dead process (a suspect), a start is committed before the
handler runs. A count that was never reset is evidence of a crash, and such a message is tried
alone. Other suspects may share a batch, because most redelivered messages were only waiting in the
dead process. First deliveries are not counted and run concurrently, at no extra cost.

A slow or hung handler must not block all the others, so after a while the next suspect starts
anyway, and a crash then counts against both. But a message's last allowed start waits until no
other suspect is running, so that it is not dead-lettered for another one's crash.
"""

from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress

from postroom.consumer.applying import Applied, Applying
from postroom.consumer.declaration import Declaration
from postroom.consumer.failing import pause_reason
from postroom.consumer.outcome import Away, Failed, Tried
from postroom.consumer.remembered import Remembered
from postroom.consumer.turns import Turns
from postroom.errors import HandlerNeverEnded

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
