"""External call repeated.

A worker calls a payment service and is killed before its commit; another one fails after the
call, and its dead letter is replayed. The service sees one key for the step, and charges once.
"""

import asyncio
import runpy
import sys
from collections.abc import Iterator
from datetime import timedelta
from pathlib import Path
from threading import Thread
from typing import Any

import pytest

from postroom import Message, Query, State
from postroom.brokers.rabbitmq import RabbitmqBroker
from postroom.brokers.sqlite import EmbeddedBroker
from postroom.consumer import Mode
from postroom.desk.desk import Desk
from tests.support import rabbitmq
from tests.support.servers import Server, needed, rabbitmq_servers
from tests.system.field.conftest import SERVERS, Shop

ROOT = Path(__file__).parents[3]
STEPS = 2
TOPIC = "shop.order-placed"


@pytest.fixture
def service() -> Iterator[Any]:
    """Return the payment service of the example, at work."""
    example = runpy.run_path(str(ROOT / "examples" / "payment.py"))
    with example["PaymentService"]() as made:
        thread = Thread(target=made.serve_forever)
        thread.start()
        yield made
        made.shutdown()
        thread.join()


async def charged_once(
    shop: Shop, broker: EmbeddedBroker | RabbitmqBroker, address: str, service: Any, mode: Mode
) -> None:
    """Have an order billed by four workers, three of them without luck."""

    async def worker(fate: str) -> int | None:
        arguments = [shop.address, address, str(service.server_port), mode, fate]
        process = await asyncio.create_subprocess_exec(
            sys.executable, "-m", "tests.system.field.charging", *arguments, cwd=ROOT
        )
        async with asyncio.timeout(60):
            return await process.wait()

    order = Message(type=TOPIC, topic=TOPIC, payload=b'{"order_id":"7","cents":1990}')
    assert list(await broker.publish([order], timeout=timedelta(seconds=10))) == [None]

    assert await worker("killed") == -9
    assert await worker("fails") == 0
    if mode == "broker":
        assert await broker.replay_dead("billing") == 1
    else:
        assert await Desk(shop.store).replay(Query(states=[State.DEAD])) == 1
    assert await worker("killed") == -9
    assert shop.orders() == set()
    assert await worker("works") == 0

    assert shop.orders() == {"paid"}
    first = service.keys[:STEPS]
    assert len(set(first)) == STEPS, "each step has a key of its own"
    assert service.keys == first * 4
    assert service.charged == dict.fromkeys(first, 1990)


async def test_external_call_repeated(small_shop: Shop, tmp_path: Path, service: Any) -> None:
    broker = EmbeddedBroker(tmp_path / "broker.db")
    await broker.open()
    await small_shop.store.open()
    await charged_once(small_shop, broker, str(tmp_path / "broker.db"), service, "direct")
    await small_shop.store.close()
    await broker.close()


@pytest.mark.soak
@pytest.mark.parametrize("postgresql_shop", SERVERS, indirect=True)
@pytest.mark.parametrize("server", needed(rabbitmq_servers(), "RabbitMQ"))
async def test_on_postgresql_and_rabbitmq(
    postgresql_shop: Shop, server: Server, service: Any
) -> None:
    """Where the broker keeps what has failed."""
    with rabbitmq.sandbox(server.url) as place:
        broker = RabbitmqBroker(place.url)
        await broker.open()
        await broker.apply_topology({"billing": [TOPIC]})
        await postgresql_shop.store.open()
        await charged_once(postgresql_shop, broker, place.url, service, "broker")
        await postgresql_shop.store.close()
        await broker.close()
