"""Keep a consumer's record equal to what its workers have together.

A worker adds its own subscriptions, and ends only those that no live worker has. So the records
stay right while old and new workers run side by side, in whichever order they start.
"""

import asyncio
import json
from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from datetime import datetime, timedelta
from functools import partial
from typing import Any, cast

from postroom.broker import Source, with_defaults
from postroom.consumer.options import ConsumerOptions
from postroom.consumer.topics import topics_of
from postroom.errors import StoreError, StoreUnavailable
from postroom.ids import native, own
from postroom.policies.route import Routes
from postroom.store.consumers import FOREVER, ConsumerRecord, SubscriptionRecord, consumer_record
from postroom.store.workers import Worker

_REFRESH_SECONDS = 60.0
_RETRY_SECONDS = 5.0
_KEPT_PERIODS = 20
"""Of one type and topic; jobs with different handlers may take turns for ever."""


def declared_record(consumer: ConsumerOptions, broker: object) -> ConsumerRecord:
    """Return what the code says about a consumer, without times."""
    handlers, source = consumer.handlers, consumer.source
    names, routes = handlers.names(), consumer.routes or Routes()
    subscriptions = (
        SubscriptionRecord(
            type=name,
            topic=handlers.matcher.prefix + topic,
            handler=names[name],
            uses_inbox=entry.inbox and consumer.ids in (own, native),
        )
        for entry in handlers.registrations
        for name in entry.types
        for topic in topics_of(replace(entry, types=(name,)), routes, source) or source.topics
    )
    record = ConsumerRecord(
        name=consumer.name, location="", subscriptions=tuple(dict.fromkeys(subscriptions))
    )
    if broker is None:
        return record
    given = {name: getattr(source, name) for name in source.other_than()}
    given |= {"topics": source.topics} if source.topics else {}
    driver = with_defaults(broker)
    return replace(
        record,
        broker=consumer.broker,
        location=f"{getattr(broker, 'name', '')}://{driver.place}/{driver.namespace}".rstrip("/:"),
        group=consumer.group,
        source=json.dumps(given, default=_as_json) if given else "",
    )


def _as_json(value: object) -> object:
    if isinstance(value, datetime):
        return value.isoformat()
    return dict(value) if isinstance(value, Mapping) else list(cast("Sequence[str]", value))


def recorded_source(record: ConsumerRecord) -> Source:
    """Return the `Source` that the consumer had."""
    given = json.loads(record.source or "{}")
    if given.get("start", "latest") != "latest":
        given["start"] = datetime.fromisoformat(given["start"])
    return Source(**given)


def with_group(declared: ConsumerRecord, record: ConsumerRecord, now: datetime) -> ConsumerRecord:
    """Return the record with the declared broker and group."""
    is_new = record.retired_at or not (record.since or record.owns_group)
    return replace(
        record,
        since=now if is_new else record.since,
        broker=declared.broker,
        location=declared.location,
        group=declared.group,
        source=declared.source,
        owns_group=declared.owns_group,
        retired_at=None,
    )


def with_bindings(
    declared: ConsumerRecord, record: ConsumerRecord, now: datetime
) -> ConsumerRecord:
    """Return the record after `postroom topology --apply`, which ends nothing that has run."""
    if record.retired_at:
        return record
    if record.location is None:
        record = with_group(replace(declared, owns_group=record.owns_group), record, now)
    wanted = {each.fingerprint for each in declared.subscriptions}
    kept = [each for each in record.subscriptions if each.started_at or each.fingerprint in wanted]
    return replace(record, subscriptions=_opened(kept, declared.subscriptions, now))


def _opened(
    recorded: Sequence[SubscriptionRecord], declared: Sequence[SubscriptionRecord], now: datetime
) -> tuple[SubscriptionRecord, ...]:
    """Return the periods with a current one for each declared subscription."""
    periods = list(recorded)
    current = {each.fingerprint for each in periods if not each.until}
    unknown = {each.type: each for each in periods if each.topic is None and not each.until}
    for wanted in (each for each in declared if each.fingerprint not in current):
        if (known := unknown.get(wanted.type)) is None:
            periods.append(replace(wanted, since=now))
        else:
            periods = [each for each in periods if each is not known]
            periods.append(replace(known, topic=wanted.topic, uses_inbox=wanted.uses_inbox))
    surplus = Counter(each.fingerprint for each in periods)
    for each in list(periods):
        if each.until and surplus[each.fingerprint] > _KEPT_PERIODS:
            surplus[each.fingerprint] -= 1
            periods.remove(each)
    return tuple(periods)


def last_run(subscription: SubscriptionRecord, workers: Sequence[Worker]) -> datetime | None:
    """Return until when the consumer's workers may have handled the type, if they still tell."""
    return max(
        (
            # A worker that was killed may have handled messages after its last heartbeat.
            worker.seen_at + timedelta(seconds=worker.valid_seconds * (worker.state != "stopped"))
            for worker in workers
            if any(stats.type == subscription.type for stats in worker.handlers)
        ),
        default=None,
    )


class Recorder:
    """Writes the record of one running consumer; nothing, if it is current."""

    def __init__(self, options: ConsumerOptions, broker: object) -> None:
        self._options = options
        self._declared = declared = declared_record(options, broker)
        self._handlers = {each.fingerprint: each.handler for each in declared.subscriptions}
        self.fingerprints = (declared.fingerprint, *self._handlers)
        """For the worker's heartbeats."""
        self.has_started = False

    async def start(self, *, owns_group: bool = False) -> None:
        """Record the worker's start. Raises StoreError, unless the mode needs no store."""
        if self.has_started:
            return
        self._declared = replace(self._declared, owns_group=owns_group)
        try:
            await self._update()
        except StoreError as error:
            if isinstance(error, StoreUnavailable) or self._options.mode != "broker":
                raise
        self.has_started = True

    async def run(self) -> None:
        """End the subscriptions that peers leave behind, until cancelled."""
        while True:
            await asyncio.sleep(_REFRESH_SECONDS if self.has_started else _RETRY_SECONDS)
            with suppress(StoreError):  # the consumer reports an outage itself
                if self.has_started:
                    await self._update()
                elif not self._declared.location:  # a subscription has its own retries
                    await self.start()

    async def _update(self) -> None:
        store, name = self._options.store, self._options.name
        record = await consumer_record(store, name)
        if record.retired_at and self.has_started:
            return  # this worker was frozen, and counted as stopped
        current = [each for each in record.subscriptions if each.started_at and not each.until]
        others = {record.fingerprint, *(each.fingerprint for each in current)} - {
            *self.fingerprints
        }
        workers = await store.workers() if others else ()
        peers = [worker for worker in workers if worker.consumer == name]
        left = others.difference(*(peer.subscriptions for peer in peers if peer.is_alive))
        update = partial(self._updated, left, peers)
        if update(record, FOREVER) != record:
            await store.change_consumer(name, update)

    def _updated(
        self, left: Collection[str], peers: Sequence[Worker], record: ConsumerRecord, now: datetime
    ) -> ConsumerRecord:
        """`left` has the fingerprints that no live worker has."""
        declared = self._declared
        is_own = record.fingerprint == declared.fingerprint
        is_free = record.fingerprint in left or record.location is None
        if is_own or is_free or declared.owns_group > record.owns_group:
            owns_group = declared.owns_group or (is_own and record.owns_group)
            record = with_group(replace(declared, owns_group=owns_group), record, now)
        types = {each.type for each in declared.subscriptions}
        periods = []
        for period in _opened(record.subscriptions, declared.subscriptions, now):
            changes: dict[str, Any] = {}
            if period.until:
                pass
            elif (handler := self._handlers.get(period.fingerprint)) is not None:
                changes["started_at"] = period.started_at or now
                if not self.has_started:  # or old and new workers would overwrite each other
                    changes["handler"] = handler
            elif period.fingerprint in left:
                ended_at = None if period.type in types else last_run(period, peers)
                changes["until"] = max(min(ended_at or now, now), period.started_at or now)
            periods.append(replace(period, **changes))
        return replace(record, subscriptions=tuple(periods))
