"""The simulated user's code: routes, consumers and handlers, as a plan chooses them."""

import asyncio
from dataclasses import dataclass
from datetime import timedelta

from sqlalchemy.util import await_only

from postroom import Postroom, Settings
from postroom.connections.at_once import at_once
from postroom.consumer import Consumer, IgnoreStale, ParkGaps
from postroom.consumer.handlers import Handlers
from postroom.message import message
from postroom.relay import RelayOptions
from postroom.retry import Backoff, RetryAfter, RetryPolicy
from postroom.route import Route
from tests.sweep.checker import LEASE
from tests.sweep.faults import process
from tests.sweep.journal import Run

LEDGER = "ledger"
"""A consumer that never runs, so that its stored messages are the list of effects."""
_THIRD = timedelta(seconds=LEASE / 3)
_BACKOFF = Backoff(initial=timedelta(milliseconds=500), maximum=timedelta(seconds=3))
_VERSIONS = {"ignore-stale": IgnoreStale(), "park-gaps": ParkGaps(patience=timedelta(seconds=10))}


@dataclass
class Order:
    label: str


@message("effect")
@dataclass
class Effect:
    consumer: str
    label: str


class IgnoredError(Exception):
    pass


def create_app(world, observers=()):
    """Return the application of one process."""
    plan = world.plan
    relay = RelayOptions(
        lease=3 * _THIRD, renewal=_THIRD, publish_timeout=_THIRD, poll=_THIRD, sweep=_THIRD
    )
    routes = (*(_route(plan, name) for name in plan.routes), Route(consumers=(LEDGER,)))
    settings = Settings(store="memory:", routes=routes, relay=relay, outbox_name=plan.tenant)
    app = Postroom(settings, store=world.database.store(), broker=world.broker, observers=observers)
    app.health._elapsed = world.clock.elapsed
    for consumer in plan.consumers:
        app.add_consumer(_consumer(world, app, consumer))
    return app


def _route(plan, name):
    kind = plan.routes[name]
    readers = tuple(consumer.name for consumer in plan.consumers if consumer.route == name)
    return Route(
        name=name,
        types=(name,),
        consumers=() if kind == "broker" else readers,
        publish=kind == "both",
        per_outbox=plan.tenant is not None and kind != "local",
        retry=RetryPolicy(max_attempts=99, backoff=_BACKOFF),
    )


def _consumer(world, app, plan):
    options = dict(plan.options)
    options["versions"] = _VERSIONS.get(options["versions"])
    options["rate_limit"] = options["rate_limit"] and f"{options['rate_limit']}/s"
    handler_options = dict(plan.handler)
    if plan.handler["transaction"] and not (world.plan.is_async and world.in_memory):
        # Interrupting such a transaction needs a real thread, or closes the shared connection.
        options["timeout"] = handler_options["timeout"] = None
    tenant = world.plan.tenant
    consumer = Consumer(
        plan.name,
        begin=world.database.begin,
        store=app.store,
        broker=None if world.plan.routes[plan.route] == "local" else "default",
        routes=app.routes,
        retry=RetryPolicy(max_attempts=4, backoff=_BACKOFF),
        errors={IgnoredError: "ignore"},
        probe=_BACKOFF,
        lease=LEASE,
        poll=_THIRD,
        clock=world.clock,
        tenant=tenant,
        handlers=Handlers().of_tenant(tenant) if tenant else Handlers(),
        **options,
    )
    handler = _Handler(world, plan)
    handle = handler.handle_batch if plan.takes_batches else handler.handle
    if plan.takes_batches:
        del handler_options["transaction"]
    register = consumer.on_batch if plan.takes_batches else consumer.on
    register(plan.route, into=Order, **handler_options)(
        handle if world.plan.is_async else _blocking(handle)
    )
    return consumer


def _blocking(handle):
    return lambda event, context: at_once(handle(event, context))


class _Handler:
    def __init__(self, world, plan):
        self._world = world
        self._plan = plan
        self._last_transaction = None

    async def handle_batch(self, orders, batch):
        for order, context in zip(orders, batch.each, strict=True):
            await self.handle(order, context)

    async def handle(self, order, context):
        world = self._world
        run = Run(context.consumer, order.label, process.get(), world.clock.elapsed())
        if self._plan.handler["transaction"]:
            run.continues_batch = self._last_transaction == world.database.transactions
            self._last_transaction = world.database.transactions
        world.journal.runs.append(run)
        try:
            writing = context.put(Effect(context.consumer, order.label))
            put = world.journal.puts.get(context.message.id)
            if world.plan.is_async:
                await writing
                await self._behave(put)
            else:
                await_only(self._behave(put))
        finally:
            run.ended = min(run.ended, world.clock.elapsed())

    async def _behave(self, put):
        world = self._world
        if put is None or put.consumer != self._plan.name:
            return
        behaviour = "works" if put.label in world.fixed else put.behaviour
        if behaviour not in {"fails", "kills", "ignored"}:
            world.fixed.add(put.label)
        seconds = 11 if behaviour == "hangs-once" else put.seconds
        # On a database, an open transaction also keeps the leases from being renewed.
        must_be_short = self._plan.handler["transaction"] and not world.in_memory
        await asyncio.sleep(0.01 if must_be_short else seconds)
        match behaviour:
            case "fails" | "fails-once":
                raise RuntimeError(f"{put.label} fails")
            case "retry-after":
                raise RetryAfter(4)
            case "ignored":
                raise IgnoredError
            case "kills" | "kills-once":
                world.journal.crashes.append(((put.consumer, put.label), world.clock.elapsed()))
                await world.processes.kill_current()
