"""Which handlers may run at once: Postroom adds no parallel work that was not asked for."""

from collections.abc import Sequence
from dataclasses import replace

from postroom.broker import Source
from postroom.consumer.options import ConsumerOptions
from postroom.message import Message
from postroom.store import Kept

_DEFAULT_CALLS = 8


def slot_count(consumer: ConsumerOptions) -> int:
    """Return how many handlers may run at once; `runs_in_sequence` limits some further."""
    return consumer.concurrency or (_DEFAULT_CALLS if consumer.handlers.has_calls else 1)


def orders_keyless(consumer: ConsumerOptions) -> bool:
    """Return whether messages without a key start one at a time, in arrival order."""
    return consumer.concurrency is None and consumer.ordered and consumer.source != Source()


def with_lanes(consumer: ConsumerOptions, rows: Sequence[Kept]) -> Sequence[Kept]:
    """Give the keyless rows one lane if they have an order: one process reads a lane, in order."""
    if not orders_keyless(consumer):
        return rows
    return [replace(row, lane=0) if row.message.key is None else row for row in rows]


def runs_in_sequence(consumer: ConsumerOptions, message: Message) -> bool:
    """Return whether the message must not run beside another one for which this is true.

    A handler that reads a shared row and then saves it would otherwise lose updates.
    """
    if consumer.concurrency is not None:
        return False
    registration = consumer.handlers.find(message)
    if registration is not None and registration.transaction:
        return True
    return message.key is None and orders_keyless(consumer)
