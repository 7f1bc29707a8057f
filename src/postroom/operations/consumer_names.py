"""Find the names of all consumers that an outbox can see."""

from collections.abc import Sequence
from contextlib import suppress

from postroom.app import Postroom
from postroom.broker import Keeper
from postroom.consumer import Consumer
from postroom.errors import BrokerError
from postroom.operations.groups import consumer_of_group, own_queues
from postroom.operations.selection import known_consumers, quick_stats
from postroom.operations.sources import open_databases


async def consumer_names(postroom: Postroom, consumers: Sequence[Consumer]) -> set[str]:
    """Return the given consumers, and those with an inbox in a database or a group in a broker."""
    databases = await open_databases(postroom, consumers)
    stats = await databases.each(lambda one: quick_stats(one.store))
    names = {name for one in stats.values() for name in known_consumers(one)}
    for broker in postroom.brokers.values():
        if isinstance(broker, Keeper):
            with suppress(BrokerError):
                groups = {one.group for one in own_queues(postroom, await broker.queues())} - {""}
                names |= groups | {consumer_of_group(postroom.name, one) for one in groups}
    return names | {one.name for one in consumers}
