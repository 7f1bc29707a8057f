"""The simulated user's code: routes, consumers and handlers, as a plan chooses them."""

import asyncio
from dataclasses import dataclass
from datetime import timedelta
from functools import partial
from unittest.mock import patch

from sqlalchemy.util import await_only

from postroom import Outboxes, Postroom, Settings, TenantConsumer
from postroom.connections.at_once import at_once
from postroom.consumer import Consumer, IgnoreStale, ParkGaps
from postroom.message import message
from postroom.relay import RelayOptions
from postroom.retry import Backoff, RetryAfter, RetryPolicy
from postroom.route import Route
from tests.sweep.checker import LEASE
from tests.sweep.faults import process
from tests.sweep.history import CONSUMER_OPTIONS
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


def create_service(world, observers):
    """Return what one process runs."""
    if None in world.tenants:
        return create_app(world.tenants[None], observers)

    def store_of(settings):
        return world.tenants[settings.outbox_name].database.store()

    settings = _settings(world.plan, outboxes=dict.fromkeys(world.tenants, "memory:"))
    with patch("postroom.outboxes.outboxes.store_of", store_of):
        outboxes = Outboxes(settings, broker=world.broker, observers=observers)
    for name in outboxes:
        outboxes[name].health._elapsed = world.clock.elapsed
    for plan in world.plan.consumers:
        outboxes.add_consumer(_tenant_consumer(world, plan, outboxes.routes))
    return outboxes


def create_app(tenant, observers=()):
    """Return an application on the tenant's database alone."""
    world = tenant.world
    settings = _settings(world.plan, store="memory:", outbox_name=tenant.name)
    store = tenant.database.store()
    app = Postroom(settings, store=store, broker=world.broker, observers=observers)
    app.health._elapsed = world.clock.elapsed
    for plan in world.plan.consumers:
        if tenant.name is None:
            declare = partial(Consumer, begin=tenant.database.begin, store=store)
            app.add_consumer(_consumer(world, plan, app.routes, declare))
        else:
            app.add_consumer(_tenant_consumer(world, plan, app.routes).for_outbox(app))
    return app


def _settings(plan, **settings):
    relay = RelayOptions(
        lease=LEASE,
        renewal=_THIRD,
        share=_THIRD,
        publish_timeout=_THIRD,
        poll=LEASE,
        sweep=LEASE,
        **plan.relay,
    )
    routes = (*(_route(plan, name) for name in plan.routes), Route(consumers=(LEDGER,)))
    return Settings(routes=routes, relay=relay, **settings)


def _route(plan, name):
    kind = plan.routes[name]
    readers = tuple(consumer.name for consumer in plan.consumers if consumer.route == name)
    return Route(
        name=name,
        types=(name,),
        consumers=() if kind == "broker" else readers,
        publish=kind == "both",
        per_outbox=None not in plan.tenants and kind != "local",
        retry=RetryPolicy(max_attempts=99, backoff=_BACKOFF),
    )


def _tenant_consumer(world, plan, routes):
    declare = partial(TenantConsumer, begin_for=lambda name: world.tenants[name].database.begin)
    return _consumer(world, plan, routes, declare)


def _consumer(world, plan, routes, declare):
    options = dict(plan.options)
    options["versions"] = _VERSIONS.get(options["versions"])
    options["rate_limit"] = options["rate_limit"] and f"{options['rate_limit']}/s"
    for name in ("on_failover", "derive_ids"):  # the simulation also runs on older releases
        if options[name] == CONSUMER_OPTIONS[name][0]:
            del options[name]
    handler_options = dict(plan.handler)
    if plan.handler["transaction"] and not (world.plan.is_async and world.in_memory):
        # Interrupting such a transaction needs a real thread, or closes the shared connection.
        options["timeout"] = handler_options["timeout"] = None
    consumer = declare(
        plan.name,
        broker=None if world.plan.routes[plan.route] == "local" else "default",
        routes=routes,
        retry=RetryPolicy(max_attempts=4, backoff=_BACKOFF),
        errors={IgnoredError: "ignore"},
        probe=_BACKOFF,
        lease=LEASE,
        poll=_THIRD,
        clock=world.clock,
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
        self._last_transactions = {}

    async def handle_batch(self, orders, batch):
        for order, context in zip(orders, batch.each, strict=True):
            await self.handle(order, context)

    async def handle(self, order, context):
        world = self._world
        tenant = world.tenants[context.tenant]
        run = Run(context.consumer, order.label, process.get(), world.clock.elapsed())
        if self._plan.handler["transaction"]:
            run.continues_batch = (
                self._last_transactions.get(tenant) == tenant.database.transactions
            )
            self._last_transactions[tenant] = tenant.database.transactions
        tenant.journal.runs.append(run)
        try:
            if self._plan.puts:
                await self._put_effect(context, run, len(tenant.journal.runs))
            put = tenant.journal.puts.get(context.message.id)
            if world.plan.is_async:
                await self._behave(tenant, put)
            else:
                await_only(self._behave(tenant, put))
            if not self._plan.puts:
                tenant.calls.setdefault((context.consumer, context.message.id), order.label)
        finally:
            run.ended = min(run.ended, world.clock.elapsed())

    async def _put_effect(self, context, run, number):
        async def put(effect, **options):
            writing = context.put(effect, **options)
            return await writing if self._world.plan.is_async else writing

        # With the key, a derived id differs in each run, and cannot hide a repeated effect.
        await put(Effect(run.consumer, run.label), key=f"run-{number}")
        if self._plan.options["derive_ids"]:
            (follow_up,) = await put(Effect("next service", run.label))
            run.follow_up_id = follow_up.id

    async def _behave(self, tenant, put):
        world = self._world
        if put is None or put.consumer != self._plan.name:
            return
        behaviour = "works" if put.label in tenant.fixed else put.behaviour
        if behaviour not in {"fails", "kills", "ignored"}:
            tenant.fixed.add(put.label)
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
                world.crashes.append(((put.consumer, put.label), world.clock.elapsed()))
                await world.processes.kill_current()
