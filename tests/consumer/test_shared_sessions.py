"""Handlers use one global SQLAlchemy session."""

import asyncio
import threading
from contextlib import suppress

import pytest
import sqlalchemy as sa
from sqlalchemy.orm import Session, scoped_session

from postroom import Postroom, RetryPolicy, Settings
from postroom.connections import separate_commits
from postroom.connections.handlers import session_claims
from postroom.consumer import Result
from postroom.testing.delivering import deliver
from tests.consumer.conftest import OrderPlaced
from tests.consumer.postgresql import SERVERS
from tests.consumer.shop import PLACES, Effect, on, shop_on

ONCE = RetryPolicy(max_attempts=1)
ORDER = OrderPlaced("ann", 1)
HANG = 30
ROWS = sa.select(Effect)


@pytest.fixture(params=on(SERVERS[:1], "psycopg"))
async def shop(request, tmp_path):
    async with shop_on(*request.param, tmp_path) as opened:
        yield opened


@pytest.fixture
def session(shop):
    with shop.sessions() as shared:
        shared.add(Effect(number=100))
        shared.commit()
        yield shared


@pytest.fixture
def has_arrived(monkeypatch):
    """Set when the second handler waits for a session, or has ended."""
    arrived = threading.Event()

    class Deadline(float):
        def __gt__(self, other):  # `Event.wait` compares it with zero
            arrived.set()
            return super().__gt__(other)

    monkeypatch.setattr(session_claims, "_WAIT", Deadline(HANG))
    return arrived


def consumers(shop, *handlers, transactions=(True, True)):
    app = Postroom.from_engine(shop.sessions, store=shop.store, settings=Settings())
    for name, handler, transaction in zip("ab", handlers, transactions, strict=True):
        consumer = app.consumer(name, retry=ONCE, observers=[shop.events.append])
        consumer.on(OrderPlaced, transaction=transaction)(handler)
        yield consumer


async def overlap(shop, has_arrived, before, meanwhile, after, **options):
    """Start the second handler between the two halves of the first, and return their results."""
    has_begun = threading.Event()

    def first(_order):
        before()
        has_begun.set()
        assert has_arrived.wait(HANG)
        after()

    def second(_order):
        assert has_begun.wait(HANG)
        try:
            meanwhile()
        finally:
            has_arrived.set()

    both = consumers(shop, first, second, **options)
    results = await asyncio.gather(*(deliver(each, ORDER) for each in both))
    return [result for (result,) in results]


def take_one(session):
    session.scalars(ROWS).one().number -= 1


def decline():
    raise ValueError("declined")


@pytest.mark.parametrize("transactions", [(True, True), (True, False), (False, True)])
@pytest.mark.parametrize("has_committed", [False, True])
async def test_the_second_handler_waits_for_the_first(
    shop, session, has_arrived, has_committed, transactions
):
    def before():
        take_one(session)
        if has_committed:
            session.commit()

    def meanwhile():
        take_one(session)
        session.commit()

    results = await overlap(
        shop, has_arrived, before, meanwhile, session.commit, transactions=transactions
    )

    assert (results, shop.numbers(), shop.errors()) == ([Result.DONE] * 2, [98], [])


async def test_a_failure_takes_only_its_own_work_with_it(shop, session, has_arrived):
    def meanwhile():
        session.add(Effect(number=2))
        session.commit()

    results = await overlap(
        shop, has_arrived, lambda: session.add(Effect(number=1)), meanwhile, decline
    )

    assert (results, shop.numbers()) == ([Result.DEAD, Result.DONE], [2, 100])


@pytest.mark.parametrize("end", ["rollback", "close"])
async def test_the_second_handler_cannot_discard_the_firsts_work(shop, session, has_arrived, end):
    results = await overlap(
        shop, has_arrived, lambda: take_one(session), getattr(session, end), session.commit
    )

    assert (results, shop.numbers()) == ([Result.DONE] * 2, [99])


@pytest.mark.parametrize("how", ["attribute", "deadline"])
async def test_a_use_that_cannot_wait_is_refused_even_if_it_is_caught(
    shop, session, has_arrived, how, monkeypatch
):
    stock = session.scalars(ROWS).one()
    monkeypatch.setattr(session_claims, "_WAIT", HANG if how == "attribute" else 0.01)

    def meanwhile():
        with suppress(RuntimeError):
            if how == "attribute":
                stock.number -= 1
            else:
                take_one(session)

    results = await overlap(shop, has_arrived, lambda: take_one(session), meanwhile, session.commit)

    assert (results, shop.numbers()) == ([Result.DONE, Result.DEAD], [99])
    assert "scoped_session" in shop.errors()[0]


@pytest.mark.parametrize("kind", ["scoped", "own"])
async def test_handlers_with_sessions_of_their_own_do_not_wait(shop, kind):
    together = threading.Barrier(2, timeout=HANG)
    sessions = scoped_session(shop.sessions) if kind == "scoped" else shop.sessions

    def handle(_order, context):
        with sessions() as own:
            own.add(Effect(number=ord(context.consumer)))
            own.commit()
            together.wait()

    await asyncio.gather(*(deliver(each, ORDER) for each in consumers(shop, handle, handle)))

    assert (shop.numbers(), shop.errors()) == ([97, 98], [])


@pytest.mark.parametrize("place", on(SERVERS[:1], "asyncpg"))
async def test_an_async_session_is_refused_until_the_first_handler_has_ended(place, tmp_path):
    has_begun, has_tried = asyncio.Event(), asyncio.Event()

    async def first(_order):
        session.add(Effect(number=1))
        has_begun.set()
        await has_tried.wait()
        await session.commit()

    async def second(_order):
        await has_begun.wait()
        has_tried.set()
        session.add(Effect(number=2))
        await session.commit()

    async with shop_on(*place, tmp_path) as shop, shop.sessions() as session:
        both = list(consumers(shop, first, second))

        results = await asyncio.gather(*(deliver(each, ORDER) for each in both))
        assert (results, shop.numbers()) == ([[Result.DONE], [Result.DEAD]], [1])
        assert "async_scoped_session" in shop.errors()[0]

        assert await deliver(both[1], OrderPlaced("bob", 2)) == [Result.DONE]
        assert shop.numbers() == [1, 2]


@pytest.mark.parametrize("place", PLACES)
async def test_a_session_that_has_read_at_import_has_one_effect_per_message(place, tmp_path):
    def service(_session, order, _context):
        stock.customer += str(order.number)
        session.commit()
        if stock.customer == "a1":  # this loads a value that is then rolled back
            decline()

    async def call(function):
        return await sa.util.greenlet_spawn(function) if shop.is_async else function()

    async with shop_on(*place, tmp_path) as shop:
        session = Session(getattr(shop.engine, "sync_engine", shop.engine))
        session.add(Effect(number=100, customer="a"))
        await call(session.commit)
        stock = await call(lambda: session.scalars(ROWS).one())

        await deliver(shop.calling(service, retry=ONCE), ORDER, OrderPlaced("bob", 2))
        await call(session.close)

        assert shop.query("select customer from effect") == [("a2",)]
        is_unknown = shop.engine.dialect.name in ("mysql", "mariadb")
        assert ("before the handler" if is_unknown else "declined") in shop.errors()[0]


@pytest.mark.parametrize("batch", [1, 8])
async def test_each_run_reads_the_sessions_objects_anew(shop, session, batch):
    stock = session.scalars(ROWS).one()

    def service(own, order, _context):
        if order.number == 2:
            own.execute(sa.text("update effect set customer = customer || '2'"))
        else:
            stock.customer += str(order.number)
            session.commit()
            session.refresh(stock)

    orders = [OrderPlaced(str(number), number) for number in (1, 2, 3)]
    await shop.publish(*orders)
    await shop.consume(shop.calling(service, batch=batch), until=shop.done(3))

    assert (shop.query("select customer from effect"), shop.errors()) == ([("ann123",)], [])


async def test_a_session_that_has_written_at_import_is_refused_once(shop, session):
    def service(_session, order, _context):
        session.add(Effect(number=order.number))
        session.commit()

    session.execute(sa.text("insert into effect (number) values (-1)"))

    results = await deliver(shop.calling(service, retry=ONCE), ORDER, OrderPlaced("bob", 2))

    assert (results, shop.numbers()) == ([Result.DEAD, Result.DONE], [2, 100])
    assert "opened before the handler" in shop.errors()[0]


async def test_a_connection_from_before_the_handler_commits_only_separately(shop):
    def service(_session, order, _context):
        connection.execute(sa.insert(Effect).values(number=order.number))
        if order.number < 3:
            connection.commit()
        with separate_commits():
            connection.commit()

    with shop.engine.connect() as connection:
        consumer, results = shop.calling(service, retry=ONCE), []
        for number in (1, 2, 3):
            results += await deliver(consumer, OrderPlaced(str(number), number))
            connection.rollback()

    assert (results, shop.numbers()) == ([Result.DEAD, Result.DEAD, Result.DONE], [3])
    assert "opened before the handler" in shop.errors()[0]
