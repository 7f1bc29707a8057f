"""The simulated user's code: routes, consumers and handlers, as a plan chooses them."""

import asyncio
import inspect
from dataclasses import dataclass, replace
from datetime import datetime, timedelta
from functools import partial
from unittest.mock import patch

from sqlalchemy.util import await_only

from postroom import Outboxes, Postroom, Settings, TenantConsumer
from postroom.connections.at_once import at_once
from postroom.consumer import Consumer, IgnoreStale, ParkGaps
from postroom.message import message
from postroom.policies.retry import Backoff, RetryAfter, RetryPolicy
from postroom.policies.route import Route
from postroom.relay import RelayOptions
from postroom.store import inbox_route
from tests.sweep.checker import LEASE, MAX_ATTEMPTS, NOTICE, PATIENCE, RETRY_AFTER
from tests.sweep.faults import process
from tests.sweep.foreign import foreign_options, with_codec
from tests.sweep.journal import Run
from tests.sweep.plan import TASKS
from tests.sweep.tasks import PERIODIC, hook_label, tick_label

LEDGER = "ledger"
"""A consumer that never runs, so that its stored messages are the list of effects."""
_THIRD = timedelta(seconds=LEASE / 3)
_BACKOFF = Backoff(initial=timedelta(milliseconds=500), maximum=timedelta(seconds=3))
_VERSIONS = {"ignore-stale": IgnoreStale(), "park-gaps": ParkGaps(patience=PATIENCE)}
_FAILING = {"fails", "fails-once", "fatal", "retry-after", "ignored"}


@dataclass
class Order:
    label: str
    secret: str = ""


@message("effect")
@dataclass
class Effect:
    consumer: str
    label: str


class IgnoredError(Exception):
    pass


class FatalError(Exception):
    pass


class ServiceDownError(Exception):
    pass


def second_type(route):
    return f"{route}.second"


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
    declare = partial(Consumer, begin=tenant.database.begin, store=store)
    for plan in world.plan.consumers:
        if plan.name == TASKS:
            app.tasks = _tasks(world, plan, app, _consumer(world, plan, app.routes, declare))
        elif tenant.name is None:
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
    names = [name for name in plan.routes if name != TASKS]  # tasks need no route
    routes = (*(_route(plan, name) for name in names), Route(consumers=(LEDGER,)))
    return Settings(routes=routes, relay=relay, **settings)


def _route(plan, name):
    kind = plan.routes[name]
    readers = tuple(consumer.name for consumer in plan.consumers if consumer.route == name)
    return Route(
        name=name,
        types=(name, second_type(name)),
        topic=name,
        consumers=() if kind == "broker" else readers,
        publish=kind == "both",
        per_outbox=None not in plan.tenants and kind != "local",
        retry=RetryPolicy(max_attempts=plan.publish_attempts, backoff=_BACKOFF),
        on_dead="continue" if kind == "local" else plan.route_on_dead,
    )


def _tenant_consumer(world, plan, routes):
    declare = partial(TenantConsumer, begin_for=lambda name: world.tenants[name].database.begin)
    return _consumer(world, plan, routes, declare)


def _consumer(world, plan, routes, declare):
    options = dict(plan.options)
    options["versions"] = _VERSIONS.get(options["versions"])
    options["rate_limit"] = options["rate_limit"] and f"{options['rate_limit']}/s"
    if not may_time_out(world, plan.handler["transaction"] or plan.is_mixed):
        options["timeout"] = None
        options.pop("time_limit", None)
    into = Order
    if plan.name in world.plan.foreign:
        options |= foreign_options(plan, has_codec=world.plan.has_codec)
        into = with_codec(world, Order) if world.plan.has_codec else Order
    consumer = declare(
        plan.name,
        broker=None if world.plan.routes[plan.route] == "local" else "default",
        routes=routes,
        retry=RetryPolicy(max_attempts=MAX_ATTEMPTS, backoff=_BACKOFF),
        errors={IgnoredError: "ignore", FatalError: "dead", ServiceDownError: "pause"},
        probe=_BACKOFF,
        lease=LEASE,
        poll=_THIRD,
        clock=world.clock,
        **options,
    )
    if plan.name != TASKS:
        transaction = plan.handler["transaction"] or plan.is_mixed
        second = replace(plan, handler=plan.handler | {"transaction": transaction})
        _register(world, plan, consumer, plan.route, into)
        _register(
            world, replace(second, takes_batches=False), consumer, second_type(plan.route), into
        )
    return consumer


def _register(world, plan, consumer, message_type, into):
    handler_options = _handler_options(world, plan)
    handler = _Handler(world, plan)
    handle = handler.handle_batch if plan.takes_batches else handler.handle
    if plan.takes_batches:
        del handler_options["transaction"]
    register = consumer.on_batch if plan.takes_batches else consumer.on
    register(message_type, into=into, **handler_options)(
        handle if world.plan.is_async else _blocking(handle)
    )


def may_time_out(world, has_transaction):
    """Interrupting other transactions needs a real thread, or closes the shared connection."""
    return not has_transaction or (world.plan.is_async and world.in_memory)


def _handler_options(world, plan):
    has_timeout = may_time_out(world, plan.handler["transaction"])
    return plan.handler | ({} if has_timeout else {"timeout": None})


def _tasks(world, plan, app, consumer):
    """Declare the tasks; return those that are deferred, by whether they are sensitive."""
    task_plan, handle = world.plan.tasks, _Handler(world, plan).handle
    journal = world.tenants[None].journal
    options = _handler_options(world, plan) | {"consumer": consumer}
    if task_plan.max_attempts:
        options["retry"] = RetryPolicy(max_attempts=task_plan.max_attempts, backoff=_BACKOFF)
    # The simulated connections do not show whether they are awaited.
    app.put = (app.outbox if world.plan.is_async else app.sync_outbox).put

    async def work(context, label: str, secret: str = ""):
        await handle(Order(label, secret), context)

    async def work_failed(context, _error, label, secret):
        await handle(Order(hook_label(journal, context.message.id, label), secret), context)

    async def tick(context, at: datetime):
        await handle(Order(tick_label(at)), context)

    async def tick_failed(context, error, at):
        await work_failed(context, error, tick_label(at), "")

    def declare(decorator, function, hook):
        if not world.plan.is_async:
            function, hook = _blocking(function), _blocking(hook)
        task = decorator(function)
        if task_plan.hook_behaviour:
            task.on_failure(hook)
        return task

    if ticks := task_plan.ticks:
        cron = f"{','.join(map(str, ticks))} 0 * * * *"  # a history is shorter than an hour
        periodic = app.periodic(cron, name=PERIODIC, missed=task_plan.missed, **options)
        declare(periodic, tick, tick_failed)
    return {
        sensitive: declare(app.task(name=name, sensitive=sensitive, **options), work, work_failed)
        for name, sensitive in (("work", False), ("sensitive-work", True))
    }


def _blocking(function):
    def call(*args, **kwargs):
        return at_once(function(*args, **kwargs))

    call.__signature__ = inspect.signature(function)  # with `wraps`, it would count as async
    return call


class _Handler:
    def __init__(self, world, plan):
        self._world = world
        self._plan = plan

    async def handle_batch(self, orders, batch):
        call_began = self._world.clock.elapsed()
        for order, context in zip(orders, batch.each, strict=True):
            await self._run(order, context, call_began)

    async def handle(self, order, context):
        await self._run(order, context, None)

    async def _run(self, order, context, call_began):
        world = self._world
        tenant = world.tenants[context.tenant]
        run = Run(context.consumer, order.label, process.get(), world.clock.elapsed(), call_began)
        order.label = "changed by an earlier run"
        run.attempt = context.attempt
        run.is_call = not self._plan.handler["transaction"]
        if not run.is_call:
            run.continues_batch = tenant.last_handled_in == tenant.database.transactions
            tenant.last_handled_in = tenant.database.transactions
        tenant.journal.runs.append(run)
        world.processes.threads[context._scope] = asyncio.current_task()
        try:
            self._commit_if_planned(tenant, run, context)
            if self._plan.puts:
                await self._put_effect(context, run, len(tenant.journal.runs))
            work = self._work(tenant, run, context.message, order.secret)
            await work if world.plan.is_async else await_only(work)
        except asyncio.CancelledError:
            run.outcome = "cancelled"
            raise
        finally:
            world.processes.threads.pop(context._scope, None)
            run.ended = min(run.ended, world.clock.elapsed())
            route = inbox_route(run.consumer)
            rights = tenant.lanes.lane_for(route, context.message), (route, context.message.id)
            ends = tenant.lanes.lease_ends
            run.lease_ended = max(ends.get((run.process, right), 0) for right in rights)

    def _commit_if_planned(self, tenant, run, context):
        """Commit the inbox row alone, and fail before the effect."""
        put = tenant.journal.puts.get(context.message.id)
        is_planned = put and (put.consumer, put.behaviour) == (self._plan.name, "commits")
        if is_planned and self._world.in_memory and put.label not in tenant.fixed:
            context.connection.commit()
            run.outcome = "fatal"
            raise RuntimeError(f"{put.label} fails after its own commit")

    async def _work(self, tenant, run, message, secret):
        is_watched = self._plan.handler["inbox"] and (run.is_call or not self._plan.puts)
        if is_watched:
            run.follows_commit = await tenant.database.has_inbox_row(run.consumer, message.id)
        await self._world.injector.reach("handler", "before")
        outages = tenant.service_outages
        if any(name == run.consumer and run.process.startswith(only) for name, only in outages):
            raise ServiceDownError
        await self._behave(tenant, run, tenant.journal.puts.get(message.id), secret)
        await self._world.injector.reach("handler", "after")
        run.outcome = "returned"
        if is_watched:
            tenant.commits.expect(run, message)

    async def _put_effect(self, context, run, number):
        async def put(effect, **options):
            writing = context.put(effect, **options)
            return await writing if self._world.plan.is_async else writing

        # With the key, a derived id differs in each run, and cannot hide a repeated effect.
        await put(Effect(run.consumer, run.label), key=f"run-{number}")
        derives_ids = self._plan.options["derive_ids"]
        if derives_ids is None:
            derives_ids = not run.is_call and self._plan.handler["inbox"]
        if derives_ids:
            (follow_up,) = await put(Effect("next service", run.label))
            run.follow_up_id = follow_up.id
        if self._world.plan.unique:
            key = context.message.key or ""
            name = key if key and not key.startswith("debounce:") else run.label
            value = f"{run.consumer}/{name}"
            await put(Effect(NOTICE, value), key=f"run-{number}", unique=value)

    async def _behave(self, tenant, run, put, secret):
        world = self._world
        if put is None or put.consumer != self._plan.name:
            return
        behaviour = "works" if put.label in tenant.fixed else put.behaviour
        if behaviour not in {"fails", "fatal", "kills", "ignored"}:
            tenant.fixed.add(put.label)
        seconds = 11 if behaviour.startswith("hangs") else put.seconds
        behaviour = behaviour.replace("hangs-and-fails", "fails-once")
        # On a database, an open transaction also keeps the leases from being renewed.
        must_be_short = self._plan.handler["transaction"] and not world.in_memory
        await asyncio.sleep(0.01 if must_be_short else seconds)
        if behaviour in _FAILING:
            run.outcome = behaviour
        match behaviour:
            case "fails" | "fails-once":
                raise RuntimeError(f"{put.label} fails with {secret!r}")
            case "retry-after":
                raise RetryAfter(RETRY_AFTER)
            case "fatal":
                raise FatalError(f"{put.label} fails with {secret!r}")
            case "ignored":
                raise IgnoredError
            case "kills" | "kills-once":
                world.crashes.append(((put.consumer, put.label), world.clock.elapsed()))
                await world.processes.kill_current()
