"""Entry points of the lab's child processes, one per role."""

import asyncio
import signal
import time
from collections.abc import Awaitable, Callable, Mapping
from datetime import timedelta

from postroom.broker import Broker
from postroom.lab.async_helpers import connected
from postroom.lab.errors import Unusable
from postroom.lab.faults import planted_bugs
from postroom.lab.faults.faulty_broker import FaultyBroker
from postroom.lab.faults.kill_points import WRITE_LOCKED, Trap, TrappedSqliteStore
from postroom.lab.journal import Journal
from postroom.lab.roles import autocommit, consumers
from postroom.lab.roles.config import Brief
from postroom.lab.roles.lifecycle import PROBE, open_broker, opened, stop_on_sigterm
from postroom.lab.roles.naive import naive_consumer, naive_orders
from postroom.lab.roles.orders import OrderService
from postroom.relay import Relay, RelayOptions
from postroom.retry import Backoff, RetryPolicy
from postroom.route import Route, Routes
from postroom.store import Store


def _orders(brief: Brief, journal: Journal, trap: Trap) -> None:
    OrderService(brief, journal, trap).run()


def _careless(brief: Brief, journal: Journal, trap: Trap) -> None:
    del trap
    autocommit.run(brief, journal)


def _relay(brief: Brief, journal: Journal, trap: Trap) -> None:
    asyncio.run(_run_relay(brief, journal, trap))


async def _run_relay(brief: Brief, journal: Journal, trap: Trap) -> None:
    stop = stop_on_sigterm()
    store = _relay_store(brief, trap)
    broker = open_broker(brief)
    if not await opened(store, stop):
        return
    await broker.open()
    relay = Relay(
        store,
        planted_bugs.relay_broker(brief, FaultyBroker(broker, brief.places.faults)),
        routes=Routes([Route(retry=_retries(brief), on_dead=brief.on_dead)]),
        options=_relay_options(brief),
        observers=(journal.observe, trap.observe),
    )
    journal.write("ready")
    try:
        await relay.run(stop)
    finally:
        await broker.close()
        await store.close()


def _relay_store(brief: Brief, trap: Trap) -> Store:
    if brief.point is not None and brief.point.event == WRITE_LOCKED:
        return TrappedSqliteStore(brief.places.file("shop"), trap)
    return planted_bugs.relay_store(brief)


def _locker(brief: Brief, journal: Journal, trap: Trap) -> None:
    """Hold a database's write lock until SIGTERM."""
    del trap
    stopping: list[int] = []
    signal.signal(signal.SIGTERM, lambda number, _frame: stopping.append(number))
    try:
        with brief.places.database(brief.database).locked():
            journal.write("ready")
            while not stopping:
                time.sleep(0.02)
    except Unusable as error:
        journal.write("refused", error=str(error))


def _naive_orders(brief: Brief, journal: Journal, trap: Trap) -> None:
    del trap
    asyncio.run(_with_broker(brief, journal, naive_orders))


def _naive_consumer(brief: Brief, journal: Journal, trap: Trap) -> None:
    del trap
    asyncio.run(_with_broker(brief, journal, naive_consumer))


async def _with_broker(
    brief: Brief,
    journal: Journal,
    work: Callable[[Brief, Journal, Broker], Awaitable[None]],
) -> None:
    async with connected(open_broker(brief)) as broker:
        await work(brief, journal, broker)


def _retries(brief: Brief) -> RetryPolicy:
    return RetryPolicy(
        max_attempts=brief.attempts,
        backoff=Backoff(initial=timedelta(milliseconds=100), maximum=timedelta(seconds=1)),
    )


def _relay_options(brief: Brief) -> RelayOptions:
    return RelayOptions(
        lease=planted_bugs.believed_lease(brief),
        renewal=timedelta(seconds=0.5),
        publish_timeout=timedelta(seconds=brief.publish_timeout),
        batch=100,
        poll=timedelta(seconds=0.2),
        sweep=timedelta(seconds=0.5),
        probe=PROBE,
    )


ROLES: Mapping[str, Callable[[Brief, Journal, Trap], None]] = {
    "orders": _orders,
    "autocommit": _careless,
    "relay": _relay,
    "consumer": consumers.run,
    "locker": _locker,
    "naive-orders": _naive_orders,
    "naive-consumer": _naive_consumer,
}


def play(text: str) -> None:
    """Run the role that a JSON-encoded `Brief` describes, until it finishes."""
    brief = Brief.from_json(text)
    journal = Journal(brief.places.journals / f"{brief.name}.jsonl")
    journal.write("started", role=brief.role)
    ROLES[brief.role](brief, journal, Trap(brief.point))
