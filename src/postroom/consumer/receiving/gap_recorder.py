"""Record the gaps that a subscription finds, before the broker forgets them."""

import asyncio
from itertools import count

from postroom.broker import Gap
from postroom.consumer.failures import warning
from postroom.consumer.options import ConsumerOptions
from postroom.errors import StoreError, StoreUnavailable
from postroom.events.observers import Observers
from postroom.store.gap_log import RECORDED, accepted_losses, is_accepted, write_gap

_REPAIR = (
    "deliver them again with `postroom reconcile --repair`, or have their producer resend them"
)
_GRANT = "open its store, and let that role insert into postroom_gap and postroom_audit"


class GapRecorder:
    """Writes one consumer's gaps to its store, from which `status` reads them."""

    def __init__(self, options: ConsumerOptions, observers: Observers) -> None:
        self._options = options
        self._observers = observers
        self._accept_losses = accepted_losses.get()
        self._last: Gap | None = None

    async def record(self, gap: Gap) -> None:
        """Warn of the gap and store it; waits while the database is unavailable."""
        if gap == self._last or is_accepted(gap.topic, self._accept_losses):
            return
        amount = f"{gap.count}" if gap.is_certain else f"up to {gap.count}"
        loss = f"the broker deleted {amount} of the messages of {gap.topic} before they were read"
        self._warn(loss, _REPAIR)
        if (reason := await self._write(gap)) is not None:
            # Stopping would only let the broker delete more.
            self._warn(f"{loss}, and `status` may not show that: {reason}", _GRANT)
        self._last = gap

    async def _write(self, gap: Gap) -> str | None:
        """Return why the gap cannot be stored."""
        options = self._options
        for failures in count(1):
            try:
                await write_gap(options.store, RECORDED, gap, actor=options.name)
            except StoreUnavailable:
                await asyncio.sleep(options.probe.delay(failures).total_seconds())
            except StoreError as error:
                return error.reason
            else:
                break
        return None

    def _warn(self, problem: str, fix: str) -> None:
        self._observers.emit(warning(self._options.name, problem, fix))
