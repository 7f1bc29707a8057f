"""A consumer of other producers' messages."""

from postroom import Consumer, Query, Source, State, events
from postroom.connections import sqlite3_transactions
from tests.consumer.conftest import SHORT

MODES = ["direct", "store-first", "broker"]
DEAD = Query(states=[State.DEAD])


def bare_consumer(billing, **options):
    return Consumer(
        "billing",
        begin=sqlite3_transactions(billing.path),
        store=billing.store,
        retry=SHORT,
        observers=[billing.events.append],
        **{"source": Source(topics=["orders"]), **options},
    )


def until(billing, kind, count):
    return lambda: billing.count(kind) >= count


def warnings(billing):
    return [event.problem for event in billing.events if isinstance(event, events.Warned)]
