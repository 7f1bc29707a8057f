"""A worker's copy of its consumer's cancellations.

Invariant: a cancelled message starts no handler until a replay has cleared its cancellation. Each
attempt is checked against a recent copy. Heartbeats confirm the copy and name the cancelled
messages that had already started, so an operator is told "cancelled" only once none can commit.

A busy worker reads all of its consumer's cancellations every second. A cancellation is deleted when
its dead letter is discarded from the inbox, or replayed through `Operations` or `Store.replay` by a
role with the grants on `postroom_cancel`.
"""

import asyncio
import math
import time
from collections.abc import Mapping

from postroom._internal.clock import aligned
from postroom._internal.logs import warn_once
from postroom.consumer.attempts.running import RunningAttempts
from postroom.consumer.attempts.stopping import HandlerStopper
from postroom.consumer.failures import CancelledByRequest
from postroom.consumer.options import ConsumerOptions
from postroom.consumer.result import Unavailable
from postroom.errors import StoreError, StoreUnavailable
from postroom.store.reserved_ids import digest_of
from postroom.store.workers import fingerprint

_STILL_CANCELLED = (
    "a cancelled message has arrived, and becomes a dead letter without running, also after "
    "`Broker.replay_dead` or a replay with the broker's own tool"
)
_STILL_CANCELLED_FIX = "to run it, use `postroom dead replay` or `Operations`"


class Cancellations:
    """Reads the cancellations of one consumer, and applies them to its attempts."""

    def __init__(
        self, options: ConsumerOptions, running: RunningAttempts, stopper: HandlerStopper
    ) -> None:
        self._options = options
        self._running = running
        self._stopper = stopper
        self._actors: Mapping[str, str] = {}
        """Who has cancelled each message, by its fingerprint."""
        self._known_at_last_tick: set[str] = set()
        self._read_at = -math.inf
        self._reading = asyncio.Lock()
        self.max_age = running.tick * 1.25
        """For a new attempt; over a tick, so that in a busy worker only `watch` reads them."""
        self.digest = digest_of(())
        """A hash of the copy."""
        self.first_heartbeat: asyncio.Event | None = None
        """Set after the first heartbeat was tried; None where there are none, as in tests."""

    def of(self, message_id: str) -> CancelledByRequest | None:
        """Return the error of a cancelled message; handler threads call it too."""
        actor = self._actors.get(fingerprint(message_id)) if self._actors else None
        return None if actor is None else CancelledByRequest(message_id, actor)

    def warn_of_broker_replay(self) -> None:
        """A replay that only the broker knows of looks like any other delivery."""
        if self._options.mode == "broker":
            warn_once(f"consumer {self._options.name}", _STILL_CANCELLED, _STILL_CANCELLED_FIX)

    def in_flight(self) -> list[str]:
        """Return the fingerprints of the cancelled messages whose attempts have not ended."""
        attempts = self._running.attempts if self._actors else ()
        messages = (each for attempt in attempts for each in attempt.batch or [attempt.message])
        return [fingerprint(message.id) for message in messages if self.of(message.id)]

    async def refresh(self, max_age: float) -> Unavailable | None:
        """Read them unless the copy is this recent; no attempt may start after a failure."""
        oldest = time.monotonic() - max_age
        if self._read_at > oldest or self.first_heartbeat is None:
            return None
        await self.first_heartbeat.wait()  # an operator waits only for workers that have one
        async with self._reading:
            if self._read_at <= oldest:
                try:
                    await self._read()
                except StoreUnavailable as error:
                    return Unavailable(error.reason)
                except StoreError:  # the mode `broker` needs no grants
                    self._read_at = time.monotonic()
        return None

    async def _read(self) -> None:
        store = self._options.store
        started = time.monotonic()
        self._actors = await store.cancellations(self._options.name)
        self.digest = digest_of(self._actors)
        self._read_at = started

    async def watch(self) -> None:
        """Keep the copy recent, and interrupt the attempts in it, until cancelled."""
        running = self._running
        while True:
            await self.refresh(0 if running.attempts else self._options.lease.total_seconds() / 3)
            # A tick late, so that a peer which waits for the inbox row's lock has read it too.
            due = self._known_at_last_tick & self._actors.keys()
            self._stopper.cancel({name: self._actors[name] for name in due})
            self._known_at_last_tick = set(self._actors)
            await asyncio.sleep(running.tick if self._actors else aligned(running.tick))
