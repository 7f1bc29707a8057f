"""Middleware, handlers without a context, and tracebacks, with a running consumer."""

import asyncio
import threading
import traceback
from contextlib import suppress
from contextvars import ContextVar
from functools import partial, wraps

import pytest

from postroom import Backoff, Postroom, RetryPolicy, Route, Settings, events
from postroom.consumer.handler_functions import with_context
from postroom.errors import HandlerTimeout, SettingsError
from postroom.store import Query
from postroom.stores.memory import MemoryStore
from tests.integrations.conftest import Changed, OrderChanged, OrderPlaced
from tests.support.waiting import until

SCOPE = ContextVar("scope", default=None)


class Shop:
    def __init__(self, *, is_async, **options):
        route = Route(name="local", types=("shop.order-placed",), consumers=("billing",))
        self.events, self.is_async = [], is_async
        self.app = Postroom(
            Settings(routes=(route,)), store=MemoryStore(), observers=[self.events.append]
        )
        retry = RetryPolicy(backoff=Backoff(initial="1ms"))
        self.billing = self.app.consumer(
            "billing", begin=self.app.store.begin, broker=None, retry=retry, poll="10ms", **options
        )

    def handler(self, function):
        async def handle(event):
            await asyncio.sleep(0)
            function(event)

        return handle if self.is_async else function

    def of(self, kind):
        return [event for event in self.events if isinstance(event, kind)]

    async def run(self, count=1):
        with self.app.store.begin() as transaction:
            self.app.put(transaction, *(OrderPlaced(str(number)) for number in range(count)))
        async with self.app, self.app.running_consumer(self.billing):
            await until(lambda: len(self.of(events.Committed)) == count)
            return await self.app.store.find(Query(type="shop.order-changed"), limit=10)


@pytest.fixture(params=[False, True], ids=["sync", "async"])
def create_shop(request):
    return partial(Shop, is_async=request.param)


@pytest.mark.parametrize("batch", [1, 5])
async def test_each_call_has_its_own_scope_in_the_handlers_thread(create_shop, batch):
    shop, calls = create_shop(batch=batch), []

    @shop.billing.middleware
    def inner(_context):
        SCOPE.get().append("inner")
        yield

    @shop.app.middleware
    def outer(context):
        assert SCOPE.get() is None
        SCOPE.set([context.message.key, threading.get_ident()])
        yield
        calls.append(SCOPE.get())

    @shop.billing.on(OrderPlaced)
    @shop.handler
    def bill(order):
        SCOPE.get().extend([order.order_id, threading.get_ident()])

    await shop.run(5)

    assert len(calls) == 5
    assert all(call == [*call[:2], "inner", *call[:2]] for call in calls)
    assert not shop.of(events.HandlerFailed)


@pytest.mark.parametrize("failing", ["before", "handler", "after"])
async def test_a_failure_rolls_back_even_if_it_is_suppressed(create_shop, failing):
    shop, failures = create_shop(), [Changed()]

    def step(name):
        if name == failing and failures:
            raise failures.pop()

    shop.app.middleware(lambda _: suppress(Changed))

    @shop.app.middleware
    def audit(context):
        shop.app.put(context.connection, OrderChanged("1", context.attempt))
        step("before")
        yield
        step("after")

    shop.billing.on(OrderPlaced)(shop.handler(lambda _: step("handler")))

    (entry,) = await shop.run()

    (failed,) = shop.of(events.HandlerFailed)
    assert b'"version":2' in entry.message.payload
    assert traceback.extract_tb(failed.exception.__traceback__)[0].filename == __file__


@pytest.mark.parametrize("batch", [1, 5])
async def test_a_batch_handler_has_one_scope(create_shop, batch):
    shop, scopes, batches = create_shop(batch=batch), [], []

    @shop.app.middleware
    def count(context):
        scopes.append(len(context.each))
        yield

    shop.billing.on_batch(OrderPlaced)(shop.handler(lambda orders: batches.append(len(orders))))
    await shop.run(5)

    assert sorted(scopes) == sorted(batches)
    assert sum(scopes) == 5


async def test_async_middleware_cleans_up_after_a_timeout():
    shop, closed = Shop(is_async=True), []

    @shop.app.middleware
    async def scope(context):
        try:
            yield
        finally:
            closed.append(context.attempt)

    @shop.billing.on(OrderPlaced, timeout="20ms")
    async def bill(_order, context):
        if context.attempt == 1:
            await asyncio.Event().wait()

    await shop.run()

    assert closed[:2] == [1, 2]
    assert isinstance(shop.of(events.HandlerFailed)[0].exception, HandlerTimeout)


async def test_wrong_middleware_is_refused():
    shop = Shop(is_async=False)
    shop.billing.on(OrderPlaced)(lambda _: None)
    with pytest.raises(SettingsError, match="one `yield`"):
        shop.app.middleware(lambda _context, _call_next: None)

    @shop.app.middleware
    async def scope(_context):
        yield

    with pytest.raises(SettingsError, match="scope is async, but consumer billing has sync"):
        await shop.run()


def test_a_decorated_handler_gets_the_arguments_that_it_takes():
    def decorated(function):
        return wraps(function)(lambda *arguments: function(*arguments))  # noqa: PLW0108

    class Service:
        short = decorated(lambda _self, event: [event])
        full = decorated(lambda _self, event, context: [event, context])

    for handler in (decorated(lambda event: [event]), Service().short):
        assert with_context(handler)(1, 2) == [1]
    for handler in (decorated(lambda event, context=None: [event, context]), Service().full):
        assert with_context(handler)(1, 2) == [1, 2]
