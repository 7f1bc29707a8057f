"""Sum up a status over its routes, queues and consumers."""

from collections.abc import Mapping

from postroom.message import State
from postroom.operations.groups import queue_size
from postroom.operations.status.model import UNSENT, RouteStatus, Status


def routes_of(status: Status) -> list[RouteStatus]:
    """Return the routes of the outbox, and those of the consumers' own databases."""
    return [route for one in (status, *status.consumer_outboxes.values()) for route in one.routes]


def totals(status: Status) -> Mapping[str, int]:
    """Return how many messages are unsent, queued in a broker, stored in an inbox, and dead."""
    queues = [queue for broker in status.brokers for queue in broker.queues or ()]
    return {
        "unsent": sum(one.counts[state] for one in routes_of(status) for state in UNSENT),
        "queued": sum(map(queue_size, queues)),
        "stored": sum(one.counts[state] for one in status.consumers for state in UNSENT),
        "dead": sum(one.counts[State.DEAD] for one in routes_of(status))
        + sum(one.counts[State.DEAD] for one in status.consumers)
        + sum(one.dead for one in queues),
    }


def ages(status: Status) -> Mapping[str, float]:
    """Return the seconds that the oldest unsent, queued and stored message have waited.

    `queued` is missing if messages wait in a broker that does not tell their age.
    """
    times = {
        "unsent": [one.oldest_at for one in routes_of(status)],
        "queued": [one.oldest_at for broker in status.brokers for one in broker.queues or ()],
        "stored": [one.oldest_at for one in status.consumers],
    }
    for broker in status.brokers:
        if any(q.ready and not q.oldest_at for q in broker.queues or ()):
            times.pop("queued", None)
    return {
        name: max([0, *((status.at - one).total_seconds() for one in found if one)])
        for name, found in times.items()
    }


def blocked_keys(status: Status) -> int:
    """Return the blocked keys, including those in the consumers' own databases."""
    return sum(one.blocked_keys for one in routes_of(status)) + sum(
        one.blocked_keys for one in status.consumers
    )
