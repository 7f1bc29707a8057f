"""Choose the id that the inbox deduplicates on, for messages from other producers.

    Consumer("orders", begin=begin, store=store, ids=ids.header("request-id"))

Any function from a `Delivery` to a string works. If it returns None or raises, the message is
dead-lettered with the reason, because duplicates cannot be detected without an id.
"""

from collections.abc import Callable

from postroom.broker import Delivery
from postroom.message import new_id

Ids = Callable[[Delivery], str | None]


def own(delivery: Delivery) -> str | None:
    """Return the id in the broker's standard message id field; the default."""
    return delivery.message.id or None


def header(name: str) -> Ids:
    """Use this header as the id, ignoring case; fall back to the message's own id."""
    lower = name.lower()

    def found(delivery: Delivery) -> str | None:
        headers = delivery.message.headers
        values = (text for each, text in headers.items() if each.lower() == lower)
        return headers.get(name) or next(values, None) or own(delivery)

    return found


def native(delivery: Delivery) -> str | None:
    """Return the message's own id, or else the id that the broker assigned to it.

    The broker's id protects only against redelivery: a duplicate that is published again gets a new
    id and takes effect again. RabbitMQ assigns no ids, so there is no fallback on it.
    """
    return own(delivery) or delivery.native_id


def every_delivery(delivery: Delivery) -> str | None:
    """Return a new unique id, which turns OFF deduplication for every message.

    Every delivery takes effect, including redeliveries, so handling is at least once. Use it only
    for handlers that tolerate duplicates.
    """
    del delivery
    return str(new_id())
