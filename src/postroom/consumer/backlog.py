"""Process a consumer's stored messages with a dedicated relay."""

import asyncio
from contextlib import suppress

from postroom import events
from postroom.consumer.active import ActiveTasks
from postroom.consumer.applying import Applying
from postroom.consumer.declaration import Declaration
from postroom.consumer.gaps import Gaps
from postroom.consumer.stored import Workbench
from postroom.consumer.trying import Trying
from postroom.consumer.versions import Versions
from postroom.errors import SettingsError, StoreError, StoreUnavailable
from postroom.events import Event, Observer
from postroom.observers import Observers
from postroom.relay import Relay, RelayOptions
from postroom.route import Route
from postroom.store import Query, Store, inbox_route


class Backlog:
    """Handles the stored messages, concurrently with new deliveries."""

    def __init__(
        self,
        declared: Declaration,
        applying: Applying,
        trying: Trying,
        versions: Versions,
        *,
        room: asyncio.Semaphore,
        active: ActiveTasks,
        observers: Observers,
    ) -> None:
        """Handle stored messages like deliveries, sharing the concurrency limit `room`."""
        name, store = declared.name, declared.store
        if not isinstance(store, Store):
            raise SettingsError(
                f"consumer {name} cannot work off its inbox through a {type(store).__name__}; "
                "give it the store itself, or mode='broker'"
            )
        self._gaps = Gaps(name, store, applying, versions, observers=observers)
        self._workbench = Workbench(
            declared, applying, trying, self._gaps, room=room, active=active, observers=observers
        )
        self._relay = Relay(
            store,
            self._workbench,
            routes=[Route(name=inbox_route(name), on_dead=declared.on_dead)],
            options=_options_of(declared),
            observers=[told(name, observers), self._gaps.observe],
            clock=declared.clock,
        )
        versions.wake = lambda: self._relay.wake(due=True)

    async def run(self, stop: asyncio.Event) -> None:
        """Run until `stop` is set, then wait for the running handlers."""
        try:
            await self._gaps.looked_after(self._relay.run(stop))
        finally:
            await self._workbench.end()


async def left_over(declared: Declaration, stop: asyncio.Event) -> bool:
    """Return whether the inbox has stored messages, as it may after a change of `mode`.

    Waits while the database is unavailable.
    """
    store = declared.store
    while isinstance(store, Store) and not stop.is_set():
        try:
            return bool(await store.find(Query(route=inbox_route(declared.name)), limit=1))
        except StoreUnavailable:
            with suppress(TimeoutError):
                async with asyncio.timeout(declared.poll.total_seconds()):
                    await stop.wait()
        except StoreError:
            break  # not open, or not readable: this consumer stored nothing there
    return False


def _options_of(declared: Declaration) -> RelayOptions:
    third = declared.lease / 3
    return RelayOptions(
        lease=declared.lease,
        renewal=third,
        publish_timeout=third,
        poll=declared.poll,
        sweep=declared.poll,
        probe=declared.probe,
        batch=max(50, declared.concurrency * 4),
        keep_sent=declared.keep_handled,
    )


def told(consumer: str, observers: Observers) -> Observer:
    """Return an observer that translates the inbox relay's events into consumer events."""

    def tell(event: Event) -> None:
        match event:
            case events.Dead(entry=entry, error=error):
                event = events.DeadLettered(consumer=consumer, message=entry.message, error=error)
            case (
                events.Paused(error=error, delay=delay) | events.StoreLost(error=error, delay=delay)
            ):
                event = events.ConsumerPaused(
                    consumer=consumer, error=error, delay=delay, stored=True
                )
            case events.Resumed() | events.StoreBack():
                event = events.ConsumerResumed(consumer=consumer, stored=True)
            case _ if isinstance(event, _UNTOLD):
                return
        observers.emit(event)

    return tell


_UNTOLD = (
    events.RelayStarted,
    events.RelayStopped,
    events.Read,
    events.Publishing,
    events.Published,
    events.Sent,
    events.Retried,
)
"""Relay events that are dropped: consumer events cover them, or they are of no interest."""
