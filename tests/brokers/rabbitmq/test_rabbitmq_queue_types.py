"""An auto-delete queue survives inspection, and a stream is refused."""

import pytest
from pamqp import commands

from postroom import Source
from postroom.brokers.rabbitmq import connection
from postroom.brokers.rabbitmq.channel import Channel
from postroom.errors import BrokerUnavailable
from tests.brokers.rabbitmq.fixtures import clients, do, exchange, get, put

__all__ = ["exchange"]


@pytest.fixture
def queue(exchange):
    return f"theirs-{exchange}"


@pytest.fixture
async def broker(rabbit, exchange, queue):
    async with clients(rabbit.url, exchange=exchange, queue_type="classic") as client:
        broker = client()
        broker.set_source("billing", Source(queue=queue), broker_retries=False)
        await broker.open()
        yield broker


async def fill(rabbit, queue, **settings):
    await do(rabbit.url, commands.Queue.Declare(queue=queue, durable=True, **settings))
    for body in (b"0", b"1", b"2"):
        await put(rabbit.url, "", queue, body)


async def test_inspection_keeps_an_auto_delete_queue_and_its_order(rabbit, broker, queue):
    await fill(rabbit, queue, auto_delete=True)

    problems = await broker.check_subscription("billing", ["a"], repair=False)
    await broker.inspect_topology({"billing": ["a"]})
    samples = await broker.sample(["a"], group="billing", limit=2)
    await broker.queues()

    assert all(problem.advisory for problem in problems)
    assert [sample.message.payload for sample in samples] == [b"0", b"1"]
    assert [(await get(rabbit.url, queue)).body for _ in range(3)] == [b"0", b"1", b"2"]


async def test_a_stream_is_refused_instead_of_skipping_its_backlog(rabbit, broker, queue):
    await fill(rabbit, queue, arguments={"x-queue-type": "stream"})

    (problem,) = await broker.check_subscription("billing", ["a"], repair=False)

    assert "is a stream" in problem.problem
    assert not problem.advisory
    with pytest.raises(BrokerUnavailable, match="is a stream"):
        await broker.sample(["a"], group="billing", limit=2)
    with pytest.raises(BrokerUnavailable, match=r"is a stream.*Source\(exchanges"):
        async with broker.subscribe(["a"], group="billing", prefetch=1):
            pass


@pytest.fixture(params=[(3, 8), (3, 9)], ids=["3.8", "3.9"])
def _old_server(request, monkeypatch):
    """Before 3.10, RabbitMQ ignores the arguments of a consumer that do not fit the queue."""
    begin = Channel.begin

    def begin_without_offset(channel, method):
        if isinstance(method, commands.Basic.Consume):
            method.arguments = {}
        return begin(channel, method)

    monkeypatch.setattr(Channel, "begin", begin_without_offset)
    monkeypatch.setattr(connection, "_version", lambda _text: request.param)


@pytest.mark.soak_except("3.8")
@pytest.mark.usefixtures("_old_server")
async def test_an_old_servers_classic_queue_is_not_taken_for_a_stream(rabbit, broker, queue):
    await fill(rabbit, queue, auto_delete=True)

    problems = await broker.check_subscription("billing", ["a"], repair=False)
    assert all(problem.advisory for problem in problems)
    samples = await broker.sample(["a"], group="billing", limit=1)
    async with broker.subscribe(["a"], group="billing", prefetch=3) as deliveries:
        received = [await anext(deliveries) for _ in range(3)]

    assert [sample.message.payload for sample in samples] == [b"0"]
    assert [delivery.message.payload for delivery in received] == [b"0", b"1", b"2"]


@pytest.mark.parametrize("_old_server", [(3, 9)], ids=["3.9"], indirect=True)
@pytest.mark.usefixtures("_old_server")
async def test_an_old_servers_stream_is_refused_at_the_subscription(rabbit, broker, queue):
    await do(
        rabbit.url,
        commands.Queue.Declare(queue=queue, durable=True, arguments={"x-queue-type": "stream"}),
    )

    with pytest.raises(BrokerUnavailable, match="is a stream"):
        async with broker.subscribe(["a"], group="billing", prefetch=1):
            pass
