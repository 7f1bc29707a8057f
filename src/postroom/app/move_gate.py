"""Keep a consumer from starting while its start would repeat or lose effects.

It records a pause, which `postroom move` or `postroom resume` ends. Unlike a paused consumer, a
waiting one sends no heartbeat, so it does not block the move, and its record still shows
the handlers from before the deployment.
"""

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from datetime import datetime, timedelta
from typing import Literal

from postroom import events
from postroom.broker import Broker
from postroom.checks.takeovers import awaited_move, awaited_return, older_code, takeovers
from postroom.consumer import Consumer
from postroom.errors import StoreError, StoreUnavailable
from postroom.events.observers import Observers
from postroom.relay.pauses import PauseState
from postroom.store import MAX_PAUSE_REASON, Pause, Store, inbox_route, pauses_by_route
from postroom.store.consumers import ConsumerRecord

_POLL = timedelta(seconds=1)
_ACTOR = "postroom"


class MoveGate:
    """The check before one start of a consumer."""

    def __init__(
        self,
        consumer: Consumer,
        broker: Broker | None,
        others: Sequence[Consumer],
        application: Sequence[Consumer],
    ) -> None:
        """`others` run in this process, and `application` has all consumers of the user's code."""
        self._consumer = consumer
        self._broker = broker
        self._others = others
        self._application = application
        self._route = inbox_route(consumer.name)
        self._observers = Observers(consumer.observers)
        self._pause = PauseState(self._route, self._observers)
        self._waiting_since: datetime | None = None
        self._is_reported = self._is_unavailable = False

    async def wait(self) -> Literal[True]:
        """Return when the consumer may start."""
        name, store = self._consumer.name, self._consumer.store
        try:
            while not await self._may_start(store):  # noqa: ASYNC110
                await asyncio.sleep(_POLL.total_seconds())
        except asyncio.CancelledError:
            if self._is_reported:
                self._observers.emit(events.ConsumerStopped(consumer=name))
            raise
        self._pause.update(())
        return True

    async def _may_start(self, store: Store) -> bool:
        name = self._consumer.name
        try:
            may_start = await self._check(store)
        except StoreUnavailable as error:
            self._report(events.ConsumerPaused(consumer=name, error=error.reason, delay=_POLL))
            self._is_unavailable = True
            return False
        except StoreError:  # the mode `broker` needs no grants, and then has no records either
            may_start = self._waiting_since is None
        if self._is_unavailable:
            self._is_unavailable = False
            self._report(events.ConsumerResumed(consumer=name))
        return may_start

    async def _check(self, store: Store) -> bool:
        consumer = self._consumer
        if self._waiting_since is not None and self._route in await pauses_by_route(store):
            return False
        if not (records := await store.consumers()):
            return True
        own = (record for record in records if record.name == consumer.name)
        record, now = next(own, ConsumerRecord(name=consumer.name)), await store.now()
        known = [*self._others, consumer]
        found = takeovers(records, await store.workers(), known, self._application)
        old_code = older_code(record, consumer, now)
        reason = (
            old_code
            or awaited_move(record, found, now, self._waiting_since)
            or awaited_return(record, consumer, self._broker)
        )
        if reason is None:
            return True
        stored_reason = reason.encode()[:MAX_PAUSE_REASON].decode(errors="ignore")
        with suppress(StoreError):  # it waits even so, and tries again
            await store.pause(
                self._route,
                actor=_ACTOR,
                reason=stored_reason,
                cause="older_code" if old_code else "missing_move",
            )
            if old_code:
                return True  # it starts paused; its record tells a later move that it has run
        if self._waiting_since is None:
            self._waiting_since = now
            # As for a consumer that starts paused, so that the process becomes ready.
            self._report(events.Subscribed(consumer=consumer.name))
            self._pause.update([Pause(route=self._route, since=now, actor=_ACTOR, reason=reason)])
        return False

    def _report(self, event: events.Event) -> None:
        """Emit it after `ConsumerStarted`, which lists the consumer in `Health`."""
        if not self._is_reported:
            self._is_reported = True
            consumer = self._consumer
            self._observers.emit(
                events.ConsumerStarted(consumer=consumer.name, topics=consumer.topics)
            )
        self._observers.emit(event)
