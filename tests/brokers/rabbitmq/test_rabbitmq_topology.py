"""Making what has to exist in a real RabbitMQ, also while others work."""

import asyncio
from contextlib import suppress
from itertools import takewhile
from unittest.mock import AsyncMock

import pytest
from pamqp import commands

from postroom.brokers.rabbitmq import RabbitmqBroker
from postroom.brokers.rabbitmq.channel import Channel
from postroom.brokers.rabbitmq.client import apply
from postroom.brokers.rabbitmq.topology import Names, QueueType, declarations
from postroom.errors import (
    BrokerError,
    BrokerUnavailable,
    RefusedForNow,
    SettingsError,
    TopologyMissing,
)
from tests.brokers.rabbitmq.fixtures import (
    TOPIC,
    Client,
    broker,
    client,
    clients,
    count,
    do,
    exchange,
    message,
    outcome,
    queue_type,
    restricted,
)
from tests.support.rabbitmq import Sandbox, sandbox

__all__ = ["broker", "client", "exchange", "queue_type"]

GROUPS = {f"group-{number:02}": [TOPIC, "other"] for number in range(12)}


async def test_what_is_sent_while_groups_are_bound_comes_to_all_or_none(
    client: Client, rabbit: Sandbox, exchange: str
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


def answer_not_found(monkeypatch, queues):
    """Make RabbitMQ answer 404 to one declaration of a new queue for each entry of `queues`."""
    begin = Channel.begin

    def begin_passively(channel, method):
        is_declaration = isinstance(method, commands.Queue.Declare) and not method.passive
        if is_declaration and method.queue in queues and channel not in closing:
            queues.remove(method.queue)
            closing.append(channel)
            method = commands.Queue.Declare(queue=method.queue, passive=True)
        return begin(channel, method)

    closing = []
    monkeypatch.setattr(Channel, "begin", begin_passively)


async def test_a_queue_that_another_process_is_creating_is_declared_again(
    client, exchange, monkeypatch
):
    admin = client()
    await admin.open()
    contested = [f"{exchange}.billing", f"{exchange}.billing.dead"]
    answer_not_found(monkeypatch, contested)

    await admin.apply_topology({"billing": [TOPIC]})

    assert contested == []
    assert await admin.check_subscription("billing", [TOPIC], repair=False) == []


async def test_a_queue_that_stays_inaccessible_is_reported(client, exchange, monkeypatch):
    admin = client()
    await admin.open()
    answer_not_found(monkeypatch, [f"{exchange}.billing"] * 2)

    with pytest.raises(BrokerUnavailable, match="billing' cannot be created: 404"):
        await admin.apply_topology({"billing": [TOPIC]})


def before_the_gate(monkeypatch, step):
    """Run `step` once, when the queues of a topology exist and none is bound."""

    async def in_two_parts(connection, wanted):
        monkeypatch.undo()
        await apply(connection, list(takewhile(lambda each: not each.temporary, wanted)))
        await step()
        await apply(connection, wanted)

    monkeypatch.setattr("postroom.brokers.rabbitmq.broker.apply", in_two_parts)


async def test_a_waiting_consumer_does_not_bind_ahead_of_the_others(client, monkeypatch):
    admin, service = client(), client()
    await admin.open()
    await service.open()
    results = []

    async def subscribe_and_publish():
        with suppress(TopologyMissing):
            await service.check_subscription("first", [TOPIC], repair=True)
        results.extend(await outcome(service, message("early")))

    before_the_gate(monkeypatch, subscribe_and_publish)
    await admin.apply_topology({"first": [TOPIC], "second": [TOPIC]})

    assert [type(result) for result in results] == [RefusedForNow]
    assert await service.check_subscription("first", [TOPIC, "new"], repair=True) == []


async def test_an_interrupted_run_stops_only_unbound_groups_until_the_next(client, monkeypatch):
    admin = client()
    await admin.open()
    await admin.apply_topology({"old": [TOPIC]})
    before_the_gate(monkeypatch, AsyncMock(side_effect=asyncio.CancelledError))
    with pytest.raises(asyncio.CancelledError):
        await admin.apply_topology({"old": [TOPIC], "new": [TOPIC]})

    assert await admin.check_subscription("old", [TOPIC], repair=True) == []
    with pytest.raises(TopologyMissing, match="interrupted, run `postroom topology"):
        await admin.check_subscription("new", [TOPIC], repair=True)
    await admin.apply_topology({"new": [TOPIC]})
    assert await admin.check_subscription("new", [TOPIC, "later"], repair=True) == []


async def test_nothing_is_left_of_what_helped_to_make_it(
    client: Client, rabbit: Sandbox, exchange: str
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

    with pytest.raises(SettingsError, match="exists with different settings"):
        await other.apply_topology({"billing": [TOPIC]})


@pytest.mark.parametrize("version", [(3, 10), (4, 0)])
def test_a_newer_broker_is_told_to_forget_its_delivery_limit(version: tuple[int, int]) -> None:
    names = Names(exchange="e", queue_type="quorum", single_active=True)

    made = declarations(names, {"billing": [TOPIC]}, version=version)

    queues = [one.method for one in made if isinstance(one.method, commands.Queue.Declare)]
    limits = {(queue.arguments or {}).get("x-delivery-limit") for queue in queues}
    assert limits == {-1 if version >= (4, 0) else None}


async def test_queues_declared_under_rabbitmq_3_are_accepted(rabbit):
    """Only RabbitMQ 4 declares them differently."""
    names = Names(exchange="postroom", queue_type="quorum", single_active=True)
    old = declarations(names, {"billing": [TOPIC]}, version=(3, 10))
    with sandbox(rabbit.server) as vhost:
        await do(vhost.url, *(one.method for one in old))
        async with clients(vhost.url) as client:
            await (broker := client()).open()
            await (other := client(single_active_consumer=False)).open()

            await broker.apply_topology({"billing": [TOPIC, "new"], "audit": [TOPIC]})

            assert await outcome(broker, message("a", topic="new")) == [None]
            with pytest.raises(SettingsError, match="x-single-active-consumer"):
                await other.apply_topology({"billing": [TOPIC]})


async def test_a_missing_binding_is_reported_and_repaired(broker, rabbit, exchange):
    await broker.apply_topology({"audit": ["new"]})

    [found] = await broker.check_subscription("billing", [TOPIC, "new"], repair=False)
    await outcome(broker, message("missed", topic="new"))
    assert not await broker.check_subscription("billing", [TOPIC, "new"], repair=True)
    await outcome(broker, message("received", topic="new"))

    assert "binding for new," in found.problem
    assert "--apply" in found.fix
    assert not await broker.check_subscription("billing", [TOPIC, "new"], repair=False)
    assert await count(rabbit.url, f"{exchange}.billing") == 1
    assert not await broker.check_subscription("nobody", [TOPIC], repair=True)


async def test_a_consumer_that_may_not_bind_reports_only_what_is_missing(broker, client, rabbit):
    with restricted(rabbit, read=r"\.billing") as url:
        await (consumer := client(url)).open()

        [found] = await consumer.check_subscription("billing", [TOPIC, "new"], repair=True)
        await broker.apply_topology({"billing": ["new"]})

        assert "binding for new," in found.problem
        assert not await consumer.check_subscription("billing", [TOPIC, "new"], repair=True)


@pytest.mark.parametrize("topics", [None, [TOPIC]], ids=["queue", "topic"])
async def test_a_dropped_binding_is_reported(broker, topics):
    await broker.drop_group("billing", topics)
    await broker.apply_topology({"billing": ["other"]})

    assert await broker.check_subscription("billing", [TOPIC], repair=False)


async def test_bindings_lost_with_their_exchange_are_reported(broker, rabbit, exchange):
    await do(rabbit.url, commands.Exchange.Delete(exchange=exchange))
    await broker.apply_topology({"audit": [TOPIC]})

    assert await broker.check_subscription("billing", [TOPIC], repair=False)
    assert not await broker.check_subscription("billing", [TOPIC], repair=True)
    assert not await broker.check_subscription("billing", [TOPIC], repair=False)


@pytest.mark.usefixtures("broker")
async def test_the_management_api_shows_bindings_changed_by_hand(client, rabbit, exchange):
    ends = {"queue": f"{exchange}.billing", "exchange": exchange}
    await do(
        rabbit.url,
        commands.Queue.Unbind(routing_key=TOPIC, **ends),
        commands.Queue.Bind(routing_key="new", **ends),
    )
    port = rabbit.server.partition("management=")[2] or "15672"
    await (doctor := client(management=port)).open()

    [found] = await doctor.check_subscription("billing", [TOPIC, "new"], repair=False)

    assert f"no binding for {TOPIC}, so" in found.problem
    with restricted(rabbit, read=".*") as url:
        await (untagged := client(url, management=port)).open()
        [refused] = await untagged.check_subscription("billing", [TOPIC], repair=False)
    assert "HTTP 401" in refused.problem
