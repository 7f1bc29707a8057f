"""Entry points of the lab's child processes, one per role."""

import asyncio
import signal
import time
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import replace
from datetime import timedelta
from functools import partial

from postroom.broker import Broker
from postroom.lab.async_helpers import connected
from postroom.lab.errors import Unavailable
from postroom.lab.faults import planted_bugs, wrong_clock
from postroom.lab.faults.faulty_broker import FaultyBroker
from postroom.lab.faults.kill_points import WRITE_LOCKED, Trigger, TriggeringSqliteStore
from postroom.lab.journal import Journal
from postroom.lab.roles import autocommit, consumers, services
from postroom.lab.roles.config import ProcessConfig
from postroom.lab.roles.lifecycle import PROBE, make_broker, open_store, stop_on_sigterm
from postroom.lab.roles.naive import naive_consumer, naive_orders
from postroom.lab.roles.orders import OrderService
from postroom.observe.health import Health
from postroom.policies.retry import Backoff, RetryPolicy
from postroom.policies.route import Route, Routes
from postroom.relay import Relay, RelayOptions
from postroom.store import Store


def _orders(config: ProcessConfig, journal: Journal, trigger: Trigger) -> None:
    OrderService(config, journal, trigger).run()


async def _relay(config: ProcessConfig, journal: Journal, trigger: Trigger) -> None:
    stop = stop_on_sigterm()
    store = _relay_store(config, trigger)
    broker = make_broker(config)
    if not await open_store(store, stop):
        return
    await broker.open()
    relay = Relay(
        store,
        planted_bugs.relay_broker(config, FaultyBroker(broker, config.env.faults)),
        routes=Routes([Route(retry=_retries(config), on_dead=config.on_dead)]),
        options=None if config.default_settings else _relay_options(config),
        observers=(journal.observe, trigger.observe),
    )
    journal.write("ready")
    try:
        await relay.run(stop)
    finally:
        await broker.close()
        await store.close()


def _relay_store(config: ProcessConfig, trigger: Trigger) -> Store:
    if config.default_settings:
        return config.env.shop.store(timeout=None)
    if config.point is not None and config.point.event == WRITE_LOCKED:
        return TriggeringSqliteStore(config.env.file("shop"), trigger)
    return planted_bugs.relay_store(config)


def _locker(config: ProcessConfig, journal: Journal, trigger: Trigger) -> None:
    """Hold a database's write lock until SIGTERM."""
    del trigger
    stopping: list[int] = []
    signal.signal(signal.SIGTERM, lambda number, _frame: stopping.append(number))
    try:
        with config.env.database(config.database).locked():
            journal.write("ready")
            while not stopping:
                time.sleep(0.02)
    except Unavailable as error:
        journal.write("refused", error=str(error))


async def _with_broker(
    config: ProcessConfig,
    journal: Journal,
    _: Trigger,
    work: Callable[[ProcessConfig, Journal, Broker], Awaitable[None]],
) -> None:
    async with connected(make_broker(config)) as broker:
        await work(config, journal, broker)


def _retries(config: ProcessConfig) -> RetryPolicy:
    return RetryPolicy(
        max_attempts=config.attempts,
        backoff=Backoff(initial=timedelta(milliseconds=100), maximum=timedelta(seconds=1)),
    )


def _relay_options(config: ProcessConfig) -> RelayOptions:
    return RelayOptions(
        lease=planted_bugs.assumed_lease(config),
        renewal=timedelta(seconds=0.5),
        publish_timeout=timedelta(seconds=config.publish_timeout),
        batch=100,
        poll=timedelta(seconds=0.2),
        sweep=timedelta(seconds=0.5),
        probe=PROBE,
    )


ROLES: Mapping[str, Callable[[ProcessConfig, Journal, Trigger], object]] = {
    "orders": _orders,
    "autocommit": autocommit.run,
    "relay": _relay,
    "consumer": consumers.run,
    "service": services.run_service,
    "ledger": services.run_ledger,
    "locker": _locker,
    "naive-orders": partial(_with_broker, work=naive_orders),
    "naive-consumer": partial(_with_broker, work=naive_consumer),
}


def run_role(text: str) -> None:
    """Run the role that a JSON-encoded `ProcessConfig` describes, until it finishes."""
    config = ProcessConfig.from_json(text)
    if config.clock_skew:
        wrong_clock.restart_shifted(replace(config, clock_skew=0).to_json(), config.clock_skew)
    journal = Journal(config.env.journals / f"{config.name}.jsonl")
    if config.longest_rejection:
        journal.health = Health(longest_rejection=timedelta(seconds=config.longest_rejection))
    journal.write("started", role=config.role)
    result = ROLES[config.role](config, journal, Trigger(config.point))
    if asyncio.iscoroutine(result):
        asyncio.run(result)
