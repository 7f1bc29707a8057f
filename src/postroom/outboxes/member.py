"""One of many outboxes: a `Postroom` on shared brokers, whose failures are retried."""

import asyncio
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Self

from postroom import events
from postroom._internal.tasks import wait_at_most
from postroom.app import Postroom, applications
from postroom.app.wiring import resources_of, runner_of
from postroom.broker import Broker
from postroom.checks.finding import Finding
from postroom.connections.failures.sqlstates import is_transient
from postroom.consumer import Consumer
from postroom.drivers import MEMORY, file_of, open_store, store_of
from postroom.errors import StoreError, StoreUnavailable
from postroom.message import State
from postroom.observe.health import Report
from postroom.outboxes.discovery import reason_of
from postroom.policies.route import DEFAULT_BROKER
from postroom.relay import Relay
from postroom.settings import Settings
from postroom.store import Query, Store

_UNSENT_CHECK_TIMEOUT = 2.0
_UNFINISHED = tuple(state for state in State if state is not State.SENT)
ABANDONED = Finding(
    about="discovery",
    problem="the outbox was removed from the list, and unsent or dead messages stay in its tables",
    fix="list it again if they must be delivered",
)
_START_POLL = 0.01
RELAY = "relay"
"""The name under which the relay's failures are reported."""
_RECOVERY = 1.0
"""Seconds for which a restarted relay or consumer must run to count as recovered."""

Work = Callable[[Postroom, asyncio.Event], Awaitable[None]]


def consumer_part(consumer: str) -> str:
    """Return the name under which a consumer's failures are reported."""
    return f"consumer {consumer}"


class Member(Postroom):
    """Opens its store on first use. `Outboxes` closes it, and owns the brokers."""

    def __init__(
        self,
        settings: Settings,
        store: Store,
        brokers: Mapping[str, Broker],
        observers: Sequence[events.Observer],
    ) -> None:
        super().__init__(
            settings,
            store=store,
            broker=brokers[DEFAULT_BROKER],
            brokers=brokers,
            observers=observers,
        )
        resources_of(self).owns_brokers = False
        self.location = store.location
        self.failures: dict[str, str] = {}
        """Why the relay or a consumer is waiting to be restarted."""
        self.is_abandoned = False
        """Whether it was removed with unsent or dead messages."""
        self._is_open = False
        self._opening_store: asyncio.Task[None] | None = None
        self._running = 0
        self._relay: Relay | None = None
        self._retired = self._replaced = False
        self.share_consumer: Callable[[Consumer], object] = lambda _: None
        applications.discard(self)

    def add_consumer(self, consumer: Consumer) -> Consumer:
        """Add the consumer to its `Outboxes` too."""
        self.share_consumer(consumer)
        return super().add_consumer(consumer)

    async def __aenter__(self) -> Self:
        """Open the store, unless it is open."""
        if not self._is_open:
            attempt = self._start_opening()
            await asyncio.wait((attempt,))
            if attempt.cancelled():
                raise StoreError(f"outbox {self.name!r} was closed or removed while it was opening")
            attempt.result()
        return self

    def _start_opening(self) -> asyncio.Task[None]:
        """Return the current attempt to open the store; all who wait for it share one."""
        if self._retired and not self._running:
            raise StoreError(f"outbox {self.name!r} was removed; get the current one from Outboxes")
        if self._opening_store is None or self._opening_store.done():
            self._opening_store = asyncio.create_task(self._open_own_store())
            # Everybody may have stopped waiting for it.
            self._opening_store.add_done_callback(lambda done: done.cancelled() or done.exception())
        return self._opening_store

    async def _open_own_store(self) -> None:
        await super().__aenter__()
        self._is_open = True

    async def __aexit__(self, *_: object) -> None:
        """Leave the store open, because a relay or consumer may be using it."""

    async def close(self) -> None:
        """Close the store, if it is open."""
        attempt, self._opening_store = self._opening_store, None
        if attempt is not None and attempt.cancel():
            await asyncio.wait((attempt,))
        if self._is_open:
            self._is_open = False
            await super().__aexit__(None, None, None)

    async def retire(self, *, replaced: bool = False) -> None:
        """Close the store as soon as nothing runs on it; `replaced` if its name has a new URL."""
        self._retired = True
        runner_of(self).drains = False  # a removed tenant's tables may be dropped next
        self._replaced |= replaced  # a monitor calls this again
        await self._close_if_retired()

    async def _close_if_retired(self) -> None:
        if self._retired and not self._running:
            await self._warn_of_unsent()
            await self.close()

    async def _warn_of_unsent(self) -> None:
        if self._replaced or not self._is_open:
            return
        with suppress(StoreError, TimeoutError):  # its database may be gone already
            async with asyncio.timeout(_UNSENT_CHECK_TIMEOUT):
                if await self.store.find(Query(states=_UNFINISHED), limit=1):
                    self.is_abandoned = True
                    resources_of(self).warn(ABANDONED)

    async def needs_watching(self) -> bool:
        """Return whether a removed outbox is still stopping, or still has unfinished messages."""
        if not self.is_abandoned:
            return self._is_open
        if (path := file_of(self.store)) and not path.exists():  # opening would create it
            return False
        store = store_of(self.settings)
        try:
            async with asyncio.timeout(_UNSENT_CHECK_TIMEOUT):
                await store.open()
                return bool(await store.find(Query(states=_UNFINISHED), limit=1))
        except TimeoutError:
            return True
        except StoreError as error:  # an outage, or its tables were dropped
            return isinstance(error, StoreUnavailable) and is_transient(error.__cause__)
        finally:
            await store.close()

    async def run_relay(
        self, stop: asyncio.Event | None = None, *, relay: Relay | None = None
    ) -> None:
        """Run a relay, which `drain` can wait for."""
        self._relay = relay or self.relay()
        try:
            await super().run_relay(stop, relay=self._relay)
        finally:
            self._relay = None

    async def drain(self) -> None:
        """Let the relay send what this process has put, even if its store is still opening."""

        async def when_started() -> bool:
            while self._relay is None:
                if RELAY in self.failures:
                    return False
                await asyncio.sleep(_START_POLL)
            return await self._relay.drain()

        await runner_of(self).drain(when_started)

    def report(self) -> Report:
        """Return its health; what has failed is restarted here, and needs no new process."""
        report = self.health.report()
        failed = {part: (f"has failed: {why}",) for part, why in dict(self.failures).items()}
        return replace(report, parts=failed, live=True) if failed else report

    async def supervise(self, part: str, work: Work, stop: asyncio.Event) -> None:
        """Run `work` until `stop` is set, and restart it with a backoff after any error."""
        self._running += 1
        failures = 0
        try:
            while not stop.is_set():
                try:
                    await self._attempt(part, work, stop)
                except Exception as error:  # noqa: BLE001 - it must not stop the other outboxes
                    failures = failures + 1 if part in self.failures else 1
                    await self._wait_after(part, error, failures, stop)
        finally:
            self.failures.pop(part, None)
            self._running -= 1
            await self._close_if_retired()

    async def _wait_after(
        self, part: str, error: Exception, failures: int, stop: asyncio.Event
    ) -> None:
        reason, delay = reason_of(error), self.settings.relay.probe.delay(failures)
        self.failures[part] = reason
        resources_of(self).emit(events.OutboxFailed(part=part, error=reason, delay=delay))
        await wait_at_most(stop.wait(), delay.total_seconds())

    async def _attempt(self, part: str, work: Work, stop: asyncio.Event) -> None:
        if not self._is_open:
            # A database that does not answer must not delay a stop.
            opening, stopping = self._start_opening(), asyncio.create_task(stop.wait())
            try:
                await asyncio.wait((opening, stopping), return_when=asyncio.FIRST_COMPLETED)
            finally:
                stopping.cancel()
            if stop.is_set():
                return
            opening.result()
        # A wrong schema or `begin` fails at once, so what keeps running has recovered.
        recovered = asyncio.get_running_loop().call_later(_RECOVERY, self.failures.pop, part, None)
        try:
            await work(self, stop)
        finally:
            recovered.cancel()


def unnamed_member(
    settings: Settings, brokers: Mapping[str, Broker], observers: Sequence[events.Observer] = ()
) -> Member:
    """Return a member with an empty store, for consumers whose database is none of the outboxes."""
    unnamed = replace(settings, outbox_name=None, outboxes={})
    return Member(unnamed, open_store(f"{MEMORY}:"), brokers, observers)
