"""A field with a default is renamed in a rolling deploy: only the new worker may bill."""

from contextlib import asynccontextmanager
from dataclasses import dataclass

import pytest

from postroom import Backoff, Postroom, RetryPolicy, State, events, message, upcast
from postroom.errors import UnknownType
from postroom.operations import Operations
from postroom.store import Query
from tests.support.postgresql import database
from tests.support.servers import needed, postgresql_servers
from tests.support.waiting import until

ONE_ATTEMPT = RetryPolicy(max_attempts=1, backoff=Backoff(initial="20ms", maximum="20ms"))
CUSTOMERS = "abcdefgh"
"""Enough for each worker's share of the lanes to have some."""
REASON = "no class reads revision 2 of shop.ordered: Old has revision 1; deploy the newer class"


@message("shop.ordered", key="customer")
@dataclass
class Old:
    customer: str
    discount: int = 0


@message("shop.ordered", key="customer", revision=2)
@dataclass
class New:
    customer: str
    rebate: int = 0


upcast(New, from_revision=1)(lambda old: old | {"rebate": old["discount"]})


@pytest.fixture(params=[None, *needed(postgresql_servers()[:1], "PostgreSQL")])
def url(request, tmp_path):
    if request.param is None:
        yield f"sqlite:///{tmp_path}/shop.db"
    else:
        with database(request.param.url) as url:
            yield url


@pytest.fixture
def deploy(url, tmp_path):
    """Return a function that declares one release of the application."""
    engines = []

    def release(cls, billed, **options):
        app = Postroom.from_url(url, broker=f"sqlite:///{tmp_path}/broker.db")
        consumer = app.consumer("billing", retry=ONE_ATTEMPT, lease="1s", **options)

        @consumer.on(cls)
        def bill(order):
            billed.append((order.customer, order.discount if cls is Old else order.rebate))

        with app.begin() as session:
            engines.append(session.get_bind())
        return app

    yield release
    for engine in engines:
        engine.dispose()


@asynccontextmanager
async def running(app):
    async with app.running_consumer(app.consumers[0]), app.running_relay():
        yield


async def put_both_revisions(app):
    await app.store.migrate()
    with app.begin() as session:
        for customer in CUSTOMERS:
            app.put(session, New(customer, 500), Old(customer, 7))


def assert_billed_in_order(billed):
    expected = [(customer, discount) for customer in CUSTOMERS for discount in (500, 7)]
    assert sorted(billed, key=lambda bill: bill[0]) == expected


async def test_the_new_worker_takes_it_while_the_old_one_runs(deploy):
    billed = []
    old = deploy(Old, billed, errors={UnknownType: "ignore", Exception: "dead"})
    new = deploy(New, billed)

    async def stored():
        rows = await old.store.find(Query(route="inbox:billing"), limit=99)
        return sum(row.state in {State.WAITING, State.HELD} for row in rows) == 16 and rows

    async with old, new:
        await put_both_revisions(old)
        async with running(old):
            rows = await until(stored)
            rehearsal = await Operations(old).rehearse()

            async def is_reported():
                return REASON in str((await Operations(old).status()).problems)

            await until(is_reported)
            async with running(new):
                await until(lambda: len(billed) == 16)

    assert_billed_in_order(billed)
    assert {row.attempts for row in rows} == {0}
    assert [row.error for row in rehearsal.types if row.result != "ok"] == [REASON]


async def test_in_broker_mode_it_outlasts_its_attempts(deploy):
    billed, seen = [], []
    old = deploy(Old, billed, mode="broker", observers=[seen.append])
    new = deploy(New, billed, mode="broker")

    async with old, new:
        await put_both_revisions(old)
        async with running(old):
            await until(lambda: sum(isinstance(one, events.HandlerFailed) for one in seen) > 32)
        async with running(new):
            await until(lambda: len(billed) == 16)

    assert_billed_in_order(billed)
