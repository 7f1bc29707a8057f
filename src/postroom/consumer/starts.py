"""Find out a message that kills the process, before it does so for ever.

No `except` sees an end by the system, as for want of memory. So whatever may have been in the
hands of a process that died has its start committed before the handler runs: a count that nobody
took back is the evidence. Whatever has such a count is tried alone; the others may share a batch,
for most of what comes again was only waiting in that process. Messages that come for the first
time pay nothing for it, and run beside.

A handler that takes long, or for ever, must not stop all others. So after a while the next one
begins beside it, and an end of the process then stands against both. But the last start that a
message is allowed waits until it is alone: nothing is given up for what another one did.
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
"""No attempt has this number: a start of it ends the count of every other."""


class Starts:
    """Counts the starts of messages that may have killed a process of this consumer."""

    def __init__(self, declared: Declaration, applying: Applying) -> None:
        """Let each attempt at a message start as often without an end as declared."""
        self._consumer = declared.name
        self._store = declared.store
        self._most = declared.starts
        self._applying = applying
        self._turns = Turns()
        self._ended: set[str] = set()
        """Messages whose handler has ended, which the database does not know yet."""
        self._counted = Remembered[str, None]()
        """Messages of a batch that was divided: their start is counted already.

        One that is forgotten is counted again, and so tried alone.
        """

    async def together(
        self, names: Mapping[int, str], work: Callable[[], Awaitable[int | None]]
    ) -> int | None:
        """Do the work on these suspects at once, when it is their turn.

        `names` has them by their places. Where a process has begun one of them before nothing is
        done: returns its place, for it has to be tried alone. Else returns what the work does:
        None when they are done.
        """
        if self._most == 1:
            # The first end of a process would stand against all of them.
            return next(iter(names))
        async with self._turns.next(alone=False):
            if self._applying.stopping:
                # Not one will begin, and its count would say that it had ended the process.
                return next(iter(names))
            fresh = {place: name for place, name in names.items() if name not in self._counted}
            starts = (
                self._store.start(self._consumer, name, _FIRST, most=1) for name in fresh.values()
            )
            try:
                started = await self._applying.write_each(starts) if fresh else 0
            except Exception:
                return next(iter(names))  # alone, it reports the error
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
        """Do the work when it is the turn of this suspect, unless it was begun too often.

        Where it is `marked` under this name that it took effect, the count may stay.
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
        # A copy of what is done may come often, whenever a process dies before it tells so.
        if tried is not Applied.NOW or not marked:
            self._ended.add(name)
            await self._take_back_if_possible()
        return tried

    async def _take_back_if_possible(self) -> None:
        with suppress(Exception):  # repeated before the next start
            await self._take_back()

    async def _take_back(self) -> None:
        for message_id in tuple(self._ended):
            await self._start(message_id, _NONE_OPEN, most=1)
            self._ended.discard(message_id)

    async def _start(self, message_id: str, attempt: int, *, most: int) -> int:
        statement = self._store.start(self._consumer, message_id, attempt, most=most)
        return await self._applying.write(statement)
