"""One run: a relay, consumers and an operator work on a few orders, and the result is checked."""

import asyncio
import json
from collections import Counter, deque
from contextlib import suppress
from dataclasses import dataclass, replace
from datetime import timedelta

from sqlalchemy.util import await_only, greenlet_spawn

from postroom import connections, events
from postroom.codecs import encode
from postroom.consumer import Consumer, IgnoreStale, ParkGaps
from postroom.desk.desk import Desk
from postroom.errors import BrokerError, StoreError
from postroom.message import State, message
from postroom.observe.health import Health
from postroom.policies.retry import Backoff, RetryPolicy
from postroom.policies.route import Route, Routes
from postroom.relay import Relay
from postroom.store import Addressed, Query, inbox_route
from tests.sweep.broker import FaultyBroker
from tests.sweep.database import FaultyDatabase, intercepting
from tests.sweep.faults import Injector, process
from tests.sweep.loop import LoopClock, virtual_time


@message("order", key="customer", version="version")
@dataclass
class Order:
    customer: str | None
    version: int | None
    lines: list[str]


@message("invoice")
@dataclass
class Invoice:
    """The effect: a message on a route that no relay serves."""

    order: str
    lines: list[str]


NAME = "billing"
LINES = ["tea", "cups"]
ORDERS = ("a1", "b1", "c1", "a2", "c2", "b2", "a3", "x")
"""Each id is a key and a version; x has neither."""
FAILS_ONCE, POISON, SLOW = "a1", "b1", "c1"
_BACKOFF = Backoff(initial=timedelta(milliseconds=300), maximum=timedelta(seconds=3))
_ORDERS = Route(
    name="orders", types=("order",), retry=RetryPolicy(max_attempts=99, backoff=_BACKOFF)
)
_ROUTES = Routes([_ORDERS, Route(name="invoices", types=("invoice",))])
_VERSIONS = {
    "unversioned": None,
    "ignore-stale": IgnoreStale(),
    "park-gaps": ParkGaps(),
}
_DEADLINE, _SAMPLE, _STANDSTILL = 120, 0.5, 20
"""In seconds. Work may stand still for a lease, while lanes move to another process."""


def run(backend, setup, seed, fault=None, *, verbose=False):
    """Return the finished run."""
    clock = LoopClock()
    workload = Workload(backend, clock, setup, fault, verbose)
    try:
        with intercepting(workload.database), virtual_time(clock, seed) as runner:
            runner.run(workload.run())
    finally:
        backend.finish()
    return workload


class Workload:
    def __init__(self, backend, clock, setup, fault, verbose):
        self.problems = set()
        self.injector = Injector(clock, fault, self._trace)
        self._is_async = setup.handlers == "async"
        self.database = FaultyDatabase(
            backend, backend.open(clock), self.injector, is_async=self._is_async
        )
        self._store = self.database.store()
        self._broker = FaultyBroker(
            clock, self.injector, [NAME], holds_keys=setup.broker == "keyed"
        )
        self._clock = clock
        self._setup = setup
        self._verbose = verbose
        self._stop = asyncio.Event()
        self._health = []
        self._repaired = False
        self._poison_was_stale = False
        """Whether a duplicate of it was skipped as stale, which resolves its dead row."""
        self._calls = []
        """The message id of each successful handler call."""
        self._running_keys = set()
        self._lease_lost = False

    async def run(self):
        await self._put()
        consumers = [f"consumer{number}" for number in range(int(self._setup.processes))]
        async with asyncio.timeout(2 * _DEADLINE), asyncio.TaskGroup() as group:
            group.create_task(self._supervise("relay", self._relay))
            for name in consumers:
                group.create_task(self._supervise(name, self._consume))
            await self._watch(group.create_task(self._operate()))
            self._stop.set()
        await self._check_effects()
        if self.injector.fault is not None and self.injector.began is None:
            self.problems.add("not repeatable: the recorded call did not occur")

    def _trace(self, *words):
        if self._verbose:
            print(f"{self._clock.elapsed():7.3f}", process.get(), *words)

    def _observe(self, event):
        subject = getattr(getattr(event, "message", None), "id", "")
        self._trace(" ", type(event).__name__, subject, getattr(event, "error", None) or "")
        self._lease_lost |= isinstance(event, events.LanesLost)
        if isinstance(event, events.Duplicate) and subject == POISON:
            self._poison_was_stale |= event.stale
        if isinstance(event, events.DeadLettered) and subject != POISON:
            self.problems.add(f"a healthy message is dead: {subject}")

    async def _put(self):
        ids = list(ORDERS)
        if self._setup.versions == "park-gaps":
            ids.append(ids.pop(ids.index(SLOW)))
        orders = [Order(i[0], int(i[1]), LINES) if i[1:] else Order(None, None, LINES) for i in ids]
        insert = self._store.insert(
            [
                Addressed(_ORDERS.name, replace(encode(order), id=name, topic="order"))
                for order, name in zip(orders, ids, strict=True)
            ]
        )
        async with self.database.transaction() as connection:
            if self._is_async:
                await connections.run_async(connection, insert)
            else:
                await greenlet_spawn(connections.run, connection, insert)

    # The processes

    async def _supervise(self, name, serve):
        """Restart the process; only a refusal at its start, as from a wrong setup, may end it."""
        process.set(name)
        self._health.append(health := Health(elapsed=self._clock.elapsed))
        while not self._stop.is_set():
            began = self._clock.elapsed()
            try:
                await serve([health, self._observe])
            except Exception as error:  # noqa: BLE001
                fault = self.injector.fault
                if not (fault and fault.kind == "refusal" and self._clock.elapsed() < began + 3):
                    self.problems.add(f"a process ended: {name}, {error!r:.90}")
                await asyncio.sleep(2)

    async def _relay(self, observers):
        store, clock = self.database.store(), self._clock
        relay = Relay(store, self._broker, routes=[_ORDERS], observers=observers, clock=clock)
        await relay.run(self._stop)

    async def _consume(self, observers):
        setup = self._setup
        consumer = Consumer(
            NAME,
            begin=self.database.begin,
            store=self.database.store(),
            routes=_ROUTES,
            mode=setup.mode,
            batch=4 if setup.batch == "batch" else 1,
            concurrency=2,
            rate_limit="5/s" if setup.kind == "limited-call" else None,
            versions=_VERSIONS[setup.versions],
            on_dead=setup.on_dead,
            retry=RetryPolicy(max_attempts=2, backoff=_BACKOFF),
            observers=observers,
            clock=self._clock,
        )

        async def handle_async(order, context):
            await context.put(_invoice(order, context))
            await self._finish_handling(context)

        def handle(order, context):
            context.put(_invoice(order, context))
            await_only(self._finish_handling(context))

        consumer.on(Order, transaction=setup.kind == "transaction")(
            handle_async if self._is_async else handle
        )
        await consumer.run(self._broker, self._stop)

    async def _finish_handling(self, context):
        order = context.message.id
        if order[0] in self._running_keys and self._setup.kind != "transaction":
            self.problems.add(f"two calls of a key overlap: {order}")
        self._running_keys.add(order[0])
        try:
            await asyncio.sleep(1.2 if order == SLOW else 0.02)
        finally:
            self._running_keys.discard(order[0])
        if (order, context.attempt) == (FAILS_ONCE, 1) or (order == POISON and not self._repaired):
            raise RuntimeError(f"{order} fails")
        self._calls.append(order)

    async def _operate(self):
        """Send an order twice, repair and replay the poison message, and prune in between."""
        process.set("operator")
        store = self.database.store()
        desk = Desk(store)

        async def prune():
            await desk.prune_old(sent=timedelta(hours=1), inbox=timedelta(hours=1))
            return await desk.prune(sent_before=self._clock.now())

        async def replay_poison():
            dead = Query(ids=[POISON], route=inbox_route(NAME), states=[State.DEAD])
            if await store.find(dead, limit=1):
                self._repaired = True
                await desk.replay(dead)
            elif await self._broker.dead_letters():
                self._repaired = True
                await self._broker.replay_dead(NAME)
            return self._repaired or self._poison_was_stale

        sent = Query(ids=[FAILS_ONCE], route=_ORDERS.name, states=[State.SENT])
        actions = [lambda: desk.replay(sent), prune, replay_poison, prune]
        if self._setup.mode == "broker":
            actions.append(self._replay_duplicate)
        for action in actions:
            while not self._stop.is_set():
                await asyncio.sleep(0.4)
                with suppress(StoreError, BrokerError):
                    if await action():
                        break

    async def _replay_duplicate(self):
        """A duplicate whose last attempt began before the repair is a dead letter too."""
        queues = await self._broker.queues()
        if any(queue.ready or queue.out or queue.delayed for queue in queues):
            return False
        if await self._broker.dead_letters():
            await self._broker.replay_dead(NAME)
        return True

    # The checks

    async def _watch(self, operator):
        """Wait until the work is done, and compare the health reports with its progress."""
        samples, before = deque(maxlen=int(_STANDSTILL / _SAMPLE)), None
        while self._clock.elapsed() < _DEADLINE:
            await asyncio.sleep(_SAMPLE)
            reports = [health.report() for health in self._health]
            reasons = [reason for report in reports for reason in report.reasons]
            unfinished = await self._unfinished()
            if not unfinished and operator.done():
                if not reasons:
                    return
            elif unfinished != before or any(state == "dead" for _, state in unfinished):
                samples.clear()  # a dead letter waits for the operator, not for a process
            elif unfinished:
                samples.append(not reasons and not any(report.warnings for report in reports))
                if len(samples) == samples.maxlen and sum(samples) > 0.8 * len(samples):
                    self.problems.add("healthy while work stood still")
            before = unfinished
        self.problems.add(f"stuck: {sorted(unfinished)} {reasons}")

    async def _unfinished(self):
        rows = await self._store.find(Query(), limit=100)
        unfinished = {
            (row.message.id, "dead" if row.state is State.DEAD else row.route)
            for row in rows
            if row.route != "invoices" and row.state is not State.SENT
        }
        for queue in await self._broker.queues():
            counts = {"broker": queue.ready + queue.out + queue.delayed, "dead": queue.dead}
            unfinished |= {(str(count), place) for place, count in counts.items() if count}
        return unfinished

    async def _check_effects(self):
        rows = await self._store.find(Query(route="invoices"), limit=100)
        invoices = [Invoice(**json.loads(row.message.payload)) for row in rows]
        self.problems |= set(problems_in(invoices, self._setup))
        if self._setup.kind != "transaction":
            orders = dict.fromkeys(self._calls) if self._lease_lost else self._calls
            calls = [Invoice(order, LINES) for order in orders]
            self.problems |= {f"call {problem}" for problem in problems_in(calls, self._setup)}


def _invoice(order, context):
    """Empty the event, as a handler may."""
    return Invoice(context.message.id, [order.lines.pop(0) for _ in range(len(order.lines))])


def problems_in(invoices, setup):
    """Yield how the effects, in commit order, differ from each order once and in key order."""
    parks = setup.versions == "park-gaps" or (setup.on_dead == "park" and setup.mode != "broker")
    orders = [invoice.order for invoice in invoices]
    counts = Counter(orders)
    for order in ORDERS:
        stale = order == POISON and setup.versions == "ignore-stale" and not parks
        if counts[order] > 1:
            yield f"repeated: {order}"
        elif not counts[order] and not stale:
            yield f"lost: {order}"
    for key in "abc" if parks else "ac":
        if (of_key := [order for order in orders if order[0] == key]) != sorted(of_key):
            yield f"reordered: {' '.join(of_key)}"
    yield from (f"data lost: {invoice}" for invoice in invoices if invoice.lines != LINES)
