"""Collect the status for a monitor: quickly, even if a broker or a consumer's database hangs."""

import asyncio
from collections.abc import Sequence
from dataclasses import replace
from functools import partial

from postroom._internal.redact import redacted
from postroom.app import Postroom
from postroom.broker import Keeper, LagReader
from postroom.consumer import Consumer
from postroom.errors import BrokerError
from postroom.operations.groups import introduce, introduce_topics
from postroom.operations.passive import can_browse
from postroom.operations.selection import known_consumers, quick_stats
from postroom.operations.status.model import (
    BrokerStatus,
    ConsumerStatus,
    Status,
    broker_status,
    build_status,
    consumer_status,
)
from postroom.operations.status.readings import SharedReading
from postroom.outboxes.discovery import reason_of
from postroom.store import Store

_TIMEOUT = 3.0
"""Seconds for a broker to answer."""
_DATABASE_TIMEOUT = 3.0
"""Seconds after which the previous reading of a consumer's database is used."""


class Snapshots:
    """Reads the status, without counts of sent rows and inbox ids."""

    def __init__(
        self,
        postroom: Postroom,
        consumers: Sequence[Consumer],
        *,
        passive: bool = False,
        stale: float | None = None,
    ) -> None:
        """Also inspect these consumers' databases and queues; `passive` sends no probes."""
        self._postroom = postroom
        self._consumers = consumers
        self._passive = passive
        self._inboxes = {
            one.name: SharedReading(partial(_inbox, postroom, one.store, one.name), stale)
            for one in consumers
            if isinstance(one.store, Store) and one.store is not postroom.store
        }

    async def take(self) -> Status:
        """Return the status; raises if the configured store cannot be read."""
        postroom = self._postroom
        stats = await quick_stats(postroom.store)
        routed = [one.within(postroom.routes) for one in self._consumers]
        introduce(postroom, [*known_consumers(stats), *(one.name for one in routed)])
        brokers, results = await asyncio.gather(
            asyncio.gather(
                *(
                    monitored_broker(postroom, name, routed, passive=self._passive)
                    for name in postroom.brokers
                )
            ),
            asyncio.gather(*(one.get(_DATABASE_TIMEOUT) for one in self._inboxes.values())),
        )
        inboxes = [one or f"it did not answer in {_DATABASE_TIMEOUT:g} s" for one in results]
        return await build_status(
            postroom,
            stats,
            routed,
            brokers=brokers,
            passive=self._passive,
            inboxes=[one for one in inboxes if not isinstance(one, str)],
            consumer_databases={
                name: one if isinstance(one, str) else None
                for name, one in zip(self._inboxes, inboxes, strict=True)
            },
        )

    async def close(self) -> None:
        """Cancel the readings that are still running."""
        for one in self._inboxes.values():
            await one.close()


async def _inbox(postroom: Postroom, store: Store, name: str) -> ConsumerStatus | str:
    """Return the status of a consumer in its own store, or why that cannot be read."""
    try:
        await postroom.open_store(store, wait=False)
        return await consumer_status(store, await quick_stats(store), name)
    except Exception as error:  # noqa: BLE001 - a driver may raise anything
        return reason_of(error)


async def monitored_broker(
    postroom: Postroom, name: str, consumers: Sequence[Consumer], *, passive: bool = False
) -> BrokerStatus:
    """Return the status of a broker, with the lag and the ages that only metrics report."""
    broker = postroom.brokers[name]
    introduce_topics(broker, (one for one in consumers if one.broker == name))
    try:
        async with asyncio.timeout(_TIMEOUT):
            status = await broker_status(postroom, name, probe=False, passive=passive)
            # Service Bus needs a new link for each queue, which may not fit into the timeout.
            if (
                isinstance(broker, Keeper)
                and can_browse(broker)
                and not broker.features.connects_per_queue
            ):
                dead_since = {
                    group: letter.died_at
                    for group in {one.group for one in status.queues or () if one.dead}
                    for letter in await broker.dead_letters(group, limit=1)
                }
                return replace(status, dead_since=dead_since)
            if isinstance(broker, LagReader) and status.error is None:
                groups = {one.group: one.topics for one in consumers if one.broker == name}
                return replace(status, lag=await broker.lag(groups))
            return status
    except TimeoutError:
        error = f"it did not answer in {_TIMEOUT:g} s"
    except BrokerError as failure:
        error = failure.reason
    url = redacted(postroom.settings.by_broker.get(name, ""))
    return BrokerStatus(name=name, url=url, reachable=False, error=error, queues=None)
