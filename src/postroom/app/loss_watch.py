"""Compare the newly sent messages with a consumer's inbox, and record those that are lost.

A message is lost if the consumer has no record of it after two readings of the broker, a round
apart, have shown that nothing as old is left there, and the workers have finished what they held
at the first. A recorded loss ends by itself if the message arrives after all.

All state is in the outbox's database, so any process that knows the consumer can do a round. A
round asks the broker only if a message is overdue, and writes nothing if nothing was sent.
"""

import asyncio
import random
import time
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace
from datetime import timedelta
from functools import lru_cache

from postroom import ids
from postroom._internal.clock import span_micros, to_micros
from postroom._internal.patterns import matches_glob
from postroom.app.resources import Resources
from postroom.broker import ALL_TOPICS, Broker, HasBacklog
from postroom.checks.finding import CONSUMER_PATH, Finding
from postroom.consumer import Consumer
from postroom.consumer.derived import subscribes_to
from postroom.desk.losses import Ledger, sent_pages
from postroom.errors import BrokerError, StoreError, StoreUnavailable
from postroom.events import Event, Subscribed
from postroom.message import Message
from postroom.policies.route import DEFAULT_BROKER
from postroom.store import consumer_of, inbox_route
from postroom.store.consumers import FOREVER, consumer_record
from postroom.store.reconciling import LossCheck, SentRow

ROUND = timedelta(minutes=1)
_OVERDUE = timedelta(seconds=30)
"""Younger messages are left to the next round; this also covers a settle that commits late."""
_SKEW = timedelta(minutes=1)
"""How far a broker's clock may be ahead of the database's."""
_RETURNED = timedelta(minutes=2)
"""How long a broker may keep the deliveries of a worker that was lost."""
_RETRY_LAG = timedelta(minutes=5)
_START_TIMEOUT = 2.0


def unchecked_reason(consumer: Consumer, broker: Broker) -> str | None:
    """Return why none of the consumer's messages can be checked, if that is so."""
    if consumer.ids not in (ids.own, ids.native):
        return "it sets `ids`, so its inbox may know messages by other ids"
    if consumer.type_from is not None or consumer.source.other_than("group", "start"):
        return "only the broker knows which messages reach its handlers"
    if not isinstance(broker, HasBacklog):
        return f"the driver {broker.name} reports no backlog"
    if not any(registration.inbox for registration in consumer.handlers.registrations):
        return "its handlers have inbox=False"
    return None


class LossWatch:
    """The check of one consumer against this application's outbox."""

    def __init__(self, resources: Resources, consumer: Consumer, broker: Broker) -> None:
        self._resources = resources
        self._consumer = consumer
        self._broker = broker
        self._outbox = resources.store
        self._ledger = Ledger(resources.store, consumer.store, consumer.name)
        self._is_handled_here = lru_cache(maxsize=4096)(self._has_handler)
        self._subscribed = asyncio.Event()
        self._subscribed_at: float | None = None
        self._has_tried = self._has_warned = False

    def __call__(self, event: Event) -> None:
        """Note the first subscription: a new group gets no earlier message."""
        if isinstance(event, Subscribed) and not self._subscribed.is_set():
            self._subscribed_at = time.monotonic()
            self._subscribed.set()

    def _ignores(self, kind: type[Event]) -> bool:
        """See `Observers.emit`."""
        return kind is not Subscribed

    async def run_once_subscribed(self) -> None:
        """Run in the consumer's own process."""
        await self._subscribed.wait()
        await self.run()

    async def end(self) -> None:
        """Start the check, if the consumer has stopped before the first round could."""
        if self._subscribed.is_set() and not self._has_tried:
            with suppress(StoreError, TimeoutError):
                async with asyncio.timeout(_START_TIMEOUT):
                    await self._current()

    async def run(self) -> None:
        """Do a round now if one is due, and then periodically until cancelled."""
        task = asyncio.current_task()
        while task and not task.cancelling():  # a driver may swallow a cancellation
            try:
                await self.check()
            except StoreUnavailable, BrokerError:
                pass  # the relay or the consumer reports an outage, and another process may check
            except StoreError as error:
                self._warn_of_failure(error)
            self._has_tried = True
            await asyncio.sleep(ROUND.total_seconds() * random.uniform(1, 1.1))  # noqa: S311

    async def check(self) -> None:
        """Do a round, unless a process has just done one."""
        if (check := await self._current()) is None:
            return
        now = to_micros(await self._outbox.now())
        if check.lost:
            await self._ledger.forget_arrived(complete=False)
        if check.checked_until is None or 0 <= now - check.checked_at < span_micros(ROUND):
            return
        if check.checked_until > now:  # the database's clock was ahead
            await self._save(check, replace(check, checked_until=now, drained_until=None), ())
        elif count := await self._advance(check, check.checked_until, now):
            self._resources.warn(_lost(self._consumer.name, count))

    async def _advance(self, check: LossCheck, since: int, now: int) -> int:
        """Check rows up to the first that may still arrive; return how many are lost."""
        drained, proven, lost_count = check.drained_until, None, 0
        async for page, end in sent_pages(self._outbox, since, now - span_micros(_OVERDUE)):
            if not page:
                break
            rows = [row for row in page if self._is_handled_here(row.route, row.topic, row.type)]
            absent = await self._ledger.owed(rows)
            if absent and proven is None:
                drained, proven = await self._read_proof(drained, now)
                absent = await self._ledger.unaccounted(absent)
            waiting = [row.sent_at for row in absent if row.sent_at >= (proven or 0)]
            gone = [row for row in absent if row.sent_at < (proven or 0)]
            gone, retried = await self._without_failed(gone, now)
            reached = min((*waiting, *retried, end))
            lost = [row.seq for row in gone if row.sent_at < reached]
            updated = replace(check, checked_until=reached, checked_at=now, drained_until=drained)
            if not await self._save(check, updated, lost):
                break
            check, lost_count = updated, lost_count + len(lost)
            if reached < end:
                break
        return lost_count

    async def _current(self) -> LossCheck | None:
        """Return the recorded check, after writing what this consumer's code changes about it."""
        consumer, check = self._consumer, await self._ledger.check()
        reason = unchecked_reason(consumer, self._broker)
        shares = consumer.store.location == self._outbox.location
        unchecked = reason or self._partly_unchecked()
        stored = check and (check.unchecked, check.shares_database, check.checked_until is None)
        is_current = stored == (unchecked, shares, reason is not None)
        if is_current or self._subscribed_at is None:  # only its own processes know that it runs
            return check
        elapsed = timedelta(seconds=time.monotonic() - self._subscribed_at)
        now = to_micros(await self._outbox.now() - elapsed)
        since = until = (None if check else await self._bound_at()) or now
        if check and check.checked_until:
            since, until = check.checked_since or check.checked_until, check.checked_until
        started = LossCheck(
            consumer=consumer.name,
            shares_database=shares,
            checked_since=None if reason else since,
            checked_until=None if reason else until,
            checked_at=now,
            unchecked=unchecked,
        )
        await self._save(check, started, ())
        return started

    async def _bound_at(self) -> int | None:
        """Return when `postroom topology` bound a new consumer, which has a backlog from then."""
        consumer = self._consumer
        record = await consumer_record(consumer.store, consumer.name)
        times = [
            each.since
            for each in record.subscriptions
            if each.since and (record.since or FOREVER) <= each.since < (each.started_at or FOREVER)
        ]
        if not times:
            return None
        return to_micros(await self._outbox.now() - (await consumer.store.now() - min(times)))

    def _partly_unchecked(self) -> str:
        return (
            "some of its handlers have inbox=False" if self._consumer.handlers.skips_inbox else ""
        )

    async def _save(self, old: LossCheck | None, new: LossCheck, lost: Sequence[int]) -> bool:
        previous = None if old is None else old.checked_at
        return await self._outbox.save_loss_check(new, previous=previous, lost=lost)

    def _has_handler(self, route_name: str, topic: str, kind: str) -> bool:
        """Return whether such a row is certain to reach a handler that uses the inbox."""
        resources, consumer = self._resources, self._consumer
        route = resources.routes.named(route_name)
        if consumer_of(route_name) is not None or (route and (route.destination or route.external)):
            return False
        if route is not None and route.per_outbox and resources.name is not None:
            topic = f"{resources.name}.{topic}"
        message = Message(type=kind, topic=topic, payload=b"")
        return (
            (DEFAULT_BROKER if route is None else route.broker) == consumer.broker
            and subscribes_to(consumer, topic)
            and not matches_glob(resources.settings.health.accept_losses, topic)
            and consumer.handlers.find(message) is not None
            and consumer.handlers.uses_inbox(message)
        )

    async def _read_proof(self, drained: int | None, now: int) -> tuple[int | None, int]:
        """Return the new `drained_until`, and the time before which no message can still arrive."""
        consumer, broker = self._consumer, self._broker
        if not isinstance(broker, HasBacklog):
            return drained, 0
        listed = await broker.backlog({consumer.group: consumer.topics})
        queues = [queue for queue in listed if queue.topic in (ALL_TOPICS, *consumer.topics)]
        times = [queue.oldest_at for queue in queues if queue.ready or queue.out or queue.delayed]
        # A broker's own dead letters cannot be told apart from lost messages.
        if not queues or None in times or any(queue.dead for queue in queues):
            return drained, 0
        latest = min((to_micros(at - _SKEW) for at in times if at), default=now)
        latest = min(latest, now - span_micros(broker.features.count_lag))
        is_read = any(queue.consumers != 0 for queue in queues)
        if drained is None:
            return latest, 0
        if (
            is_read
            and not broker.features.counts_in_flight
            and not await self._has_finished(drained)
        ):
            return drained, 0
        return latest, min(drained, latest)

    async def _has_finished(self, moment: int) -> bool:
        """Return whether the workers have finished all that the broker had delivered by then."""
        inbox = self._consumer.store
        ahead = to_micros(await inbox.now()) - to_micros(await self._outbox.now())
        workers = [one for one in await inbox.workers() if one.consumer == self._consumer.name]
        # An ended worker's deliveries go to another one.
        ends = [
            to_micros(one.seen_at + (_RETURNED if one.state == "lost" else timedelta(0)))
            for one in workers
            if not one.is_alive
        ]
        needed = max((moment + ahead, *ends))
        finished = [one.finished_until_at for one in workers if one.is_alive]
        return bool(finished) and all(at is not None and to_micros(at) >= needed for at in finished)

    async def _without_failed(
        self, rows: Sequence[SentRow], now: int
    ) -> tuple[list[SentRow], list[int]]:
        """Leave out the broker's dead letters and retries; also return when retries were sent."""
        consumer = self._consumer
        if consumer.mode != "broker":
            return list(rows), []
        retried_since = now - span_micros(consumer.retry.backoff.maximum + _RETRY_LAG)
        absent, retried = [], []
        for row in rows:
            failures = await consumer.store.failures(row.id)
            own = [one for one in failures if one.route == inbox_route(consumer.name)]
            if own and own[-1].outcome == "retry" and to_micros(own[-1].at) > retried_since:
                retried.append(row.sent_at)
            elif not own or own[-1].outcome != "dead":
                absent.append(row)
        return absent, retried

    def _warn_of_failure(self, error: StoreError) -> None:
        # A consumer may run without its application's outbox, and the mode `broker` without grants.
        shares = self._consumer.store is self._outbox
        if shares and self._consumer.mode != "broker" and not self._has_warned:
            self._has_warned = True
            problem = f"it is not checked for lost messages: {error.reason}"
            about, fix = f"consumer {self._consumer.name}", "`postroom doctor` names missing grants"
            self._resources.warn(Finding(about=about, problem=problem, fix=fix))


def _lost(consumer: str, count: int) -> Finding:
    command = f"postroom reconcile {CONSUMER_PATH} --from {consumer}"
    return Finding(
        about=f"consumer {consumer}",
        problem=f"{count} more of its messages have never reached it, and the outbox keeps them",
        fix=f"pause the consumer, deliver them with `{command} --repair --include-in-flight` and "
        "resume it, or give them up with --clear-gaps; "
        "see docs/guides/runbook.md#postroommessageslost",
    )
