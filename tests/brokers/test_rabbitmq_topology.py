"""Making what has to exist in a real RabbitMQ, also while others work."""

import asyncio

import pytest
from pamqp import commands

from postroom.brokers.rabbitmq import RabbitmqBroker
from postroom.brokers.rabbitmq.topology import Names, QueueType, declarations
from postroom.errors import BrokerError, SettingsError
from tests.brokers.rabbit import (
    TOPIC,
    Client,
    broker,
    client,
    count,
    exchange,
    message,
    outcome,
    queue_type,
)
from tests.rabbitmq import Ground

__all__ = ["broker", "client", "exchange", "queue_type"]

GROUPS = {f"group-{number:02}": [TOPIC, "other"] for number in range(12)}


async def test_what_is_sent_while_groups_are_bound_comes_to_all_or_none(
    client: Client, rabbit: Ground, exchange: str
) -> None:
    """RabbitMQ confirms a message as soon as one queue is bound, and the others never see it."""
    relay, *makers = (client() for _ in range(3))
    for each in (relay, *makers):
        await each.open()
    await relay.apply_topology({})
    results: list[BrokerError | None] = await outcome(relay, message("before"))
    making = asyncio.gather(*(maker.apply_topology(GROUPS) for maker in makers))
    while not making.done() or results[-1] is not None:
        results += await outcome(relay, message(str(len(results))))

    await making

    taken = sum(result is None for result in results)
    queues = [f"{exchange}.{group}" for group in GROUPS]
    assert 0 < taken < len(results)
    assert {queue: await count(rabbit.url, queue) for queue in queues} == dict.fromkeys(
        queues, taken
    )


async def test_nothing_is_left_of_what_helped_to_make_it(
    client: Client, rabbit: Ground, exchange: str
) -> None:
    maker = client()
    await maker.open()

    await maker.apply_topology(GROUPS)

    found = rabbit.api("GET", "/exchanges/{vhost}")
    assert isinstance(found, list)
    names = {each["name"] for each in found if each["name"].startswith(exchange)}
    assert names == {part.name for part in maker.topology(GROUPS) if part.name == exchange}


async def test_applying_a_topology_again_changes_nothing(
    broker: RabbitmqBroker, exchange: str, queue_type: QueueType
) -> None:
    wanted = {"billing": [TOPIC]}
    await broker.apply_topology(wanted)

    parts = broker.topology(wanted)

    assert ("exchange", exchange) in [(part.kind, part.name) for part in parts]
    [main] = [part for part in parts if part.name == f"{exchange}.billing"]
    assert queue_type in main.detail
    assert "x-single-active-consumer=True" in main.detail


async def test_what_is_made_differently_is_said_and_left(
    client: Client, broker: RabbitmqBroker
) -> None:
    other = client(single_active_consumer=False)
    await other.open()
    del broker

    with pytest.raises(SettingsError, match="made differently"):
        await other.apply_topology({"billing": [TOPIC]})


@pytest.mark.parametrize("version", [(3, 10), (4, 0)])
def test_a_newer_broker_is_told_to_forget_its_delivery_limit(version: tuple[int, int]) -> None:
    names = Names(exchange="e", queue_type="quorum", single_active=True)

    made = declarations(names, {"billing": [TOPIC]}, version=version)

    queues = [one.method for one in made if isinstance(one.method, commands.Queue.Declare)]
    limits = {(queue.arguments or {}).get("x-delivery-limit") for queue in queues}
    assert limits == {-1 if version >= (4, 0) else None}
