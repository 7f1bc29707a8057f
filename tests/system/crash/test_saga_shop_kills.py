"""Under random kills, every order of the reference shop ends, and stock and money add up."""

import asyncio
import os
import random
from contextlib import ExitStack, suppress
from itertools import count

import httpx
import pytest

from tests.docs.saga_shop import MODULES, copied_shop
from tests.support import postgresql
from tests.support.waiting import until
from tests.system.matrix import brokers
from tests.system.matrix.site import pairs

# Orders arrive at a fixed rate and time out after ten seconds, so it needs every core.
pytestmark = [
    pytest.mark.soak,
    pytest.mark.lab,
    pytest.mark.crash,
    pytest.mark.timeout(600),
]

SEED = int(os.environ.get("POSTROOM_STORM_SEED", "1"))
KILLS = 15
PROCESSES = 2
VARIABLES = {
    "SHOP_TIMEOUT_SECONDS": "10",
    # Shorter than the defaults, so that the survivor takes over before the next kill.
    "POSTROOM_RELAY__LEASE": "3s",
    "POSTROOM_RELAY__RENEWAL": "1s",
    "POSTROOM_RELAY__PUBLISH_TIMEOUT": "2s",
}
OUTCOMES = {"confirmed", "out of stock", "payment declined", "shipping refused", "timed out"}


@pytest.fixture
def shop(request, tmp_path):
    name, servers = request.param
    database, broker = name.split("-")
    with ExitStack() as stack:
        # Without `prepare`: the shop has to create its own topology.
        place = stack.enter_context(brokers._KINDS[broker](servers.get(broker), tmp_path))
        variables = {**VARIABLES, "POSTROOM_BROKER": place.url}
        if database == "postgresql":
            url = stack.enter_context(postgresql.database(servers[database].url))
            variables["SHOP_DATABASE"] = url
        copy = stack.enter_context(copied_shop(tmp_path, **variables))
        if broker == "kafka":  # it has no namespaces, and keeps the messages of earlier runs
            for path in tmp_path.glob("shop/*/messages.py"):
                path.write_text(path.read_text().replace('@message("', f'@message("{place.topic}.'))
        yield copy


async def place_orders(shop, accepted, stop):
    """Order until `stop` is set, and repeat each request that a kill has cut off."""
    choices = random.Random(SEED)  # noqa: S311
    async with shop.client() as client:
        for number in count():
            order = {
                "id": str(number),
                "customer": choices.choice(["alice", "alice", "alice", "bob", "carol"]),
                "item": choices.choice(["cup", "cup", "kettle"]),
                "quantity": choices.randint(1, 3),
                "country": choices.choice(["DE", "FR", "US", "AQ"]),
            }
            response = None
            while response is None:
                with suppress(httpx.NetworkError, httpx.RemoteProtocolError):
                    response = await client.post("/orders", json=order)
            assert response.status_code in {202, 409}, shop.log()[-3000:]
            accepted.add(order["id"])
            if stop.is_set():
                return
            await asyncio.sleep(choices.uniform(0, 0.3))  # the rate of orders


async def storm(shop, kills):
    """Kill processes while orders arrive; return the initial holdings once all orders ended."""
    for _ in range(PROCESSES):
        shop.start()
    await until(lambda: shop.starts() == PROCESSES)
    shop.sql("stock", "update items set available = case name when 'cup' then 1000 else 20 end")
    shop.sql(
        "payment", "update accounts set cents = case customer when 'bob' then 5000 else 5e5 end"
    )
    initial, accepted, stop = shop.holdings(), set(), asyncio.Event()
    choices = random.Random(SEED)  # noqa: S311
    async with asyncio.TaskGroup() as group:
        group.create_task(place_orders(shop, accepted, stop))
        for number in range(1, kills + 1):
            await asyncio.sleep(choices.uniform(0.2, 3))  # the moment of the kill
            shop.kill(choices.choice(shop.processes))
            shop.start()
            await until(lambda number=number: shop.starts() == PROCESSES + number)
        stop.set()
    with suppress(TimeoutError):
        await until(lambda: not shop.unfinished(), within=180)
    assert shop.unfinished() == []
    assert {order for (order,) in shop.sql("ordering", "select id from orders")} == accepted
    return initial


# The saga is the same on every broker, and each broker has its storm.
@pytest.mark.parametrize("shop", pairs("sqlite-embedded", "postgresql-rabbitmq"), indirect=True)
async def test_every_order_ends_and_stock_and_money_add_up(shop):
    initial = await storm(shop, KILLS)

    outcomes = shop.outcomes()
    print(f"seed {SEED}: {outcomes.total()} orders, {KILLS} kills, {dict(outcomes)}")  # noqa: T201
    assert shop.discrepancies(initial) == []
    assert outcomes.keys() == OUTCOMES
    for module in MODULES:
        assert shop.sql(module, "select id, error from postroom_outbox where state = 'dead'") == []


@pytest.mark.parametrize("shop", pairs("sqlite-embedded"), indirect=True)
async def test_a_planted_missing_refund_is_found(shop):
    saga = shop.folder / "shop/ordering/saga.py"
    late_refund = "await send(order, payment.RefundPayment(order.id), context)"
    assert late_refund in saga.read_text()
    saga.write_text(saga.read_text().replace(late_refund, "pass"))

    initial = await storm(shop, kills=3)

    found = shop.discrepancies(initial)
    print(f"planted: {found}")  # noqa: T201
    assert any(line.startswith("carol has") for line in found)
    assert any(line.startswith("payment disagrees") for line in found)
