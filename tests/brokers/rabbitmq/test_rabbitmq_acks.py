"""Combined acknowledgements cover exactly the finished deliveries, and are not left unsent."""

from types import SimpleNamespace

from hypothesis import given
from hypothesis import strategies as st
from pamqp import commands
from pamqp import frame as codec

from postroom.brokers.rabbitmq.acks import AckBuffer
from tests.brokers.rabbitmq.fixtures import (
    TOPIC,
    broker,
    client,
    exchange,
    message,
    outcome,
    queue_type,
    receive,
)
from tests.support.waiting import until

__all__ = ["broker", "client", "exchange", "queue_type"]


class Server:
    """Applies acknowledgements by RabbitMQ's rules."""

    def __init__(self, count):
        self.open = set(range(1, count + 1))
        self.frames = 0
        self.acks = AckBuffer(SimpleNamespace(number=1, ended=None, write=self.write))
        for tag in sorted(self.open):
            self.acks.received(tag)

    def write(self, data):
        while data:
            size, _, method = codec.unmarshal(data)
            data = data[size:]
            self.frames += 1
            self.open.remove(method.delivery_tag)  # an unknown tag would close the channel
            if isinstance(method, commands.Basic.Ack) and method.multiple:
                self.open = {tag for tag in self.open if tag > method.delivery_tag}


@given(order=st.permutations(range(1, 41)), rejected=st.sets(st.integers(1, 40), max_size=4))
async def test_no_open_delivery_is_acknowledged_in_any_order(order, rejected):
    server = Server(40)
    for done, tag in enumerate(order, 1):
        (server.acks.reject if tag in rejected else server.acks.ack)(tag)
        assert server.open >= set(order[done:])

    assert not server.open


async def test_a_window_in_order_takes_few_frames():
    server = Server(64)
    for tag in range(1, 17):
        server.acks.ack(tag)

    assert (server.frames, min(server.open)) == (1, 17)


async def test_an_acknowledgement_is_sent_although_no_other_follows():
    server = Server(64)
    server.acks.ack(5)

    await until(lambda: 5 not in server.open)
    assert len(server.open) == 63


async def test_leaving_sends_the_pending_acknowledgements(broker):
    names = [str(number) for number in range(20)]
    async with broker.subscribe([TOPIC], group="billing", prefetch=20) as box:
        await outcome(broker, *map(message, names))
        deliveries = [await receive(box) for _ in names]
        for number in (0, 1, 7):
            await deliveries[number].ack()

    async with broker.subscribe([TOPIC], group="billing", prefetch=20) as box:
        again = [(await receive(box)).message.id for _ in range(17)]

    assert again == [name for name in names if name not in {"0", "1", "7"}]
