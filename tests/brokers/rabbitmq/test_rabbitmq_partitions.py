"""Partitions on RabbitMQ: the shared contract, routing, handover, permissions and moves."""

import asyncio
from contextlib import AsyncExitStack
from datetime import timedelta
from itertools import count
from uuid import uuid4

import pytest

from postroom.brokers.rabbitmq import RabbitmqBroker, frames, membership, partitioned
from postroom.brokers.rabbitmq.channel import Channel
from postroom.drivers import open_broker
from postroom.errors import BrokerUnavailable, DeliveryLost, SettingsError, TopologyMissing
from postroom.testing.conformance.broker_stage import drain
from postroom.testing.conformance.broker_suite import BrokerSuite
from postroom.testing.conformance.partition_suite import KEYS, PartitionSuite
from tests.brokers.partitioned import ManyPartitions
from tests.brokers.rabbitmq import fixtures as amqp
from tests.brokers.rabbitmq.faults import RabbitmqFaults
from tests.brokers.rabbitmq.fixtures import TOPIC, client, exchange, message, outcome, receive
from tests.support.waiting import until

__all__ = ["client", "exchange"]

soak = pytest.mark.soak


class Hooks(RabbitmqFaults):
    queue_type = "classic"

    @pytest.fixture(autouse=True)
    def _create_sandbox(self, rabbit):
        self.sandbox, self.exchange = rabbit, f"test-{uuid4().hex[:8]}"

    def make_partitioned(self, directory, partitions, **options):
        del directory
        options = options or {"groups": ["billing", "audit"]}  # AMQP cannot list them
        return RabbitmqBroker(
            self.reachable(self.sandbox.url),
            exchange=self.exchange,
            queue_type=self.queue_type,
            partitions=partitions,
            **options,
        )

    async def sever(self, broker):
        (await broker._connect()).abort("cut by the test")


@pytest.mark.soak_cases("4-3")
class TestClassicPartitions(Hooks, PartitionSuite):
    pass


@soak
class TestQuorumPartitions(Hooks, PartitionSuite):
    queue_type = "quorum"


@soak
class TestOnePartition(Hooks, BrokerSuite):
    partitions = 1

    def make_broker(self, directory):
        return self.make_partitioned(
            directory, self.partitions, declare=True, max_message_bytes=100_000
        )


class TestFourPartitions(ManyPartitions, TestOnePartition):
    queue_type = "quorum"
    partitions = 4


del BrokerSuite, PartitionSuite  # their tests run in the classes above


@pytest.fixture(params=["classic", pytest.param("quorum", marks=soak)])
def queue_type(request):
    return request.param


@pytest.fixture
def connect(client):
    async def make(partitions, *groups, **options):
        broker = client(partitions=partitions, **options)
        await broker.open()
        if groups:
            await broker.apply_topology({group: [TOPIC] for group in groups})
        return broker

    return make


async def publish(broker, *names, key=KEYS[1]):
    # In parts, because one timeout covers a whole publish.
    for start in range(0, len(names), 100):
        messages = [message(name, key=key) for name in names[start : start + 100]]
        assert set(await outcome(broker, *messages)) == {None}


def subscribe(broker, group="billing", prefetch=5):
    return broker.subscribe([TOPIC], group=group, prefetch=prefetch)


def owned(subscription):
    return {one.partition for one in subscription._partitions if one.handover is None}


@pytest.mark.parametrize(
    ("options", "error"),
    [
        ("partitions=0", "from 1 to 64"),
        ("partitions=65", "from 1 to 64"),
        ("partitions=4&single_active_consumer=false", "single_active_consumer=true"),
    ],
)
def test_invalid_options_are_refused(options, error):
    with pytest.raises(SettingsError, match=error):
        open_broker(f"amqp://127.0.0.1/?{options}")


async def test_a_connected_relay_without_the_option_uses_new_partitions(connect, rabbit, exchange):
    relay = await connect(None, "audit")
    await publish(relay, "before")
    await connect(4, "billing")

    await publish(relay, "after")

    assert await amqp.count(rabbit.url, f"{exchange}.billing.p4.1") == 1


async def test_groups_choose_their_own_partitions_and_unbound_topics_are_refused(connect):
    two, three = await connect(2, "billing"), await connect(3, "audit")

    results = await outcome(two, message("a", key=KEYS[1]), message("b", topic="unbound"))

    assert results[0] is None
    assert results[1].no_subscribers
    async with subscribe(two) as billing, subscribe(three, "audit") as audit:
        received = [(await receive(box)).message for box in (billing, audit)]
    assert received == [message("a", key=KEYS[1])] * 2


async def test_messages_without_a_lane_go_to_partition_0(connect, rabbit, exchange, caplog):
    broker = await connect(4, "billing")
    key = {b"postroom-key": frames.text_value(KEYS[1])}

    await amqp.put(rabbit.url, exchange, TOPIC, b"foreign")
    await amqp.put(rabbit.url, exchange, TOPIC, b"older relay", headers=key)

    assert await amqp.count(rabbit.url, f"{exchange}.billing.p4.0") == 2
    async with subscribe(broker) as box:
        assert (await receive(box)).message.payload == b"foreign"
        assert "without partitions" not in caplog.text
        assert (await receive(box)).message.payload == b"older relay"
        assert "has partitions=4, but message '' was published without partitions" in caplog.text


async def test_a_handover_does_not_wait_forever(connect, monkeypatch, caplog):
    monkeypatch.setattr(partitioned, "HANDOVER_TIMEOUT", 0.05)
    first = await connect(2, "billing")
    await publish(first, "a", "b")
    async with subscribe(first, prefetch=1) as old:
        hung = await receive(old)

        async with subscribe(await connect(2)) as new:
            assert await drain(new, 2) == ["a", "b"]
            await publish(first, "c", key=KEYS[0])
            assert await drain(old, 1) == ["c"]

        with pytest.raises(DeliveryLost):
            await hung.ack()
    assert "handed over with 1 unfinished" in caplog.text


async def test_only_what_an_application_has_received_counts_as_redelivered(connect):
    first, second = await connect(2, "billing"), await connect(2)
    await publish(first, "a", "b", "c")

    async def redelivered(box):
        deliveries = [await receive(box) for _ in range(3)]
        return [one.redelivered for one in deliveries]

    async with subscribe(first) as box:
        await receive(box)
        await until(lambda: box.unacknowledged == 3)
    async with subscribe(first) as old:
        await until(lambda: old.unacknowledged == 3)
        async with subscribe(second) as new:
            after_handover = await redelivered(new)
        after_leaving = await redelivered(old)

    assert after_handover == [True, False, False]
    assert after_leaving == [True, True, True]


async def test_a_silent_member_keeps_its_partitions_until_it_disconnects(connect, monkeypatch):
    monkeypatch.setattr(membership, "INTERVAL", 0.02)
    monkeypatch.setattr(membership, "EXPIRY", 0.2)
    first, second = await connect(2, "billing"), await connect(2)
    async with subscribe(first) as silent:
        for task in (silent._membership._announcing, *silent._balancing):
            task.cancel()
        async with subscribe(second) as standby:
            await until(lambda: owned(standby) == {0, 1})
            await publish(second, "a", "b")
            assert (await receive(silent)).message.id == "a"
            assert standby.unacknowledged == 0

            await first.close()

            assert await drain(standby, 2) == ["a", "b"]


@pytest.mark.parametrize("successor_joins", ["before", "after"])
async def test_a_member_that_is_cut_off_stops_claiming(connect, monkeypatch, successor_joins):
    """Its publishing connection still works, and its application has not left yet."""
    monkeypatch.setattr(membership, "INTERVAL", 0.02)
    monkeypatch.setattr(membership, "EXPIRY", 3600)
    first, second = await connect(2, "billing"), await connect(2)
    async with subscribe(first) as cut_off, AsyncExitStack() as stack:
        if successor_joins == "before":
            successor = await stack.enter_async_context(subscribe(second))
            await until(lambda: (owned(cut_off), owned(successor)) == ({0}, {1}))

        (await first._connect()).abort("cut by the test")

        if successor_joins == "after":
            successor = await stack.enter_async_context(subscribe(second))
        for number in range(20):  # lasts for several announcements
            for key in KEYS[:2]:
                await publish(second, f"{key}/{number}", key=key)
                assert await drain(successor, 1) == [f"{key}/{number}"]
        assert list(successor._membership.claims().values()) in ([[0, 1]], [[1, 0]])


@soak
async def test_clean_handovers_under_load_neither_reorder_nor_repeat(connect):
    publisher = await connect(4, "billing")
    total, handled = 1500, []
    for key in KEYS:
        await publish(publisher, *(f"{key}/{n}" for n in range(total)), key=key)

    async def consume(most):
        async with subscribe(await connect(4), prefetch=64) as box:
            for _ in range(most):
                delivery = await anext(box)
                await asyncio.sleep(0.001)
                handled.append(delivery.message.id)
                await delivery.ack()

    async def come_and_go():
        while True:
            await consume(200)

    tasks = [asyncio.create_task(work) for work in (consume(10**6), come_and_go(), come_and_go())]
    await until(lambda: len(set(handled)) == total * len(KEYS))
    for task in tasks:
        task.cancel()
    await asyncio.wait(tasks)

    for key in KEYS:
        assert [int(one.partition("/")[2]) for one in handled if one.startswith(f"{key}/")] == [
            *range(total)
        ]


async def test_a_consumer_needs_only_the_documented_permissions(connect, rabbit, exchange):
    admin = await connect(2, "billing")
    members = rf"{exchange}\.billing\.members.*"
    rights = {"read": rf"^{exchange}\.billing\.", "configure": f"^{members}"}

    with amqp.restricted(rabbit, **rights, write=rf"^({members}|amq\.default)$") as url:
        one, two = await connect(2, url=url), await connect(2, url=url)
        assert await one.check_subscription("billing", [TOPIC], repair=True) == []
        async with subscribe(one) as first, subscribe(two) as second:
            await until(lambda: (owned(first), owned(second)) == ({0}, {1}))
            await publish(admin, "a")
            await (await receive(second)).reject("poison")
    with amqp.restricted(rabbit, read=".*") as url, pytest.raises(BrokerUnavailable) as refused:
        async with subscribe(await connect(2, url=url)):
            pass

    assert len(await admin.dead_letters("billing")) == 1
    assert "no permission" in refused.value.reason


async def test_other_partitions_are_reported_and_never_declared(connect):
    right = await connect(4, "billing")
    await publish(right, "a", "b")
    async with subscribe(right) as box:
        await (await receive(box)).reject("poison")
    wrong = await connect(None, declare=True, groups=["billing"])

    [problem] = await wrong.check_subscription("billing", [TOPIC], repair=True)
    with pytest.raises(TopologyMissing, match="partitions=4"):
        async with subscribe(wrong):
            pass

    assert "has partitions=4 in the broker, but the URL has no partitions" in problem.problem
    assert await wrong.replay_dead("billing") == 1
    assert [(one.ready, one.dead) for one in await wrong.queues()] == [(2, 0)]
    assert await wrong.drop_group("billing") == 2
    assert await right.queues() == []


async def test_bindings_are_checked_and_repaired(connect, rabbit):
    broker = await connect(2, "billing")
    managed = await connect(2, management=rabbit.server.rpartition("=")[2])
    await broker.drop_group("billing", [TOPIC])

    async def problems():
        checks = [one.check_subscription("billing", [TOPIC], repair=False) for one in clients]
        return [len(await check) for check in checks]

    clients = (broker, managed)
    assert await problems() == [1, 1]
    assert await broker.check_subscription("billing", [TOPIC], repair=True) == []
    assert await problems() == [0, 0]


async def test_a_running_consumer_prevents_a_move(connect):
    old = await connect(2, "billing")

    async with subscribe(old):
        with pytest.raises(SettingsError, match=r"consumers are running \(1\)"):
            await connect(3, "billing")


@soak
async def test_the_retries_of_another_group_neither_prevent_a_move_nor_get_lost(connect):
    plain = await connect(None, "billing", "audit")
    await publish(plain, "a")
    async with subscribe(plain) as billing:
        await drain(billing, 1)
    async with subscribe(plain, "audit") as audit:
        await (await receive(audit)).retry(timedelta(seconds=0.8), "not yet")

        await connect(2, "billing")

        assert (await receive(audit)).attempt == 2


@soak
@pytest.mark.timeout(600)
@pytest.mark.parametrize(
    ("queue_type", "before", "after"),
    [("classic", None, 2), ("classic", 2, 3), ("quorum", 2, None)],
)
@pytest.mark.one_case
async def test_a_move_can_be_repeated_after_a_crash_at_any_step(
    connect, rabbit, exchange, monkeypatch, before, after
):
    begin, left = Channel.begin, [0]

    def crashing(channel, method):
        changes = method.name.endswith(("Declare", "Bind", "Unbind", "Delete"))
        repeated = getattr(method, "passive", False) or "postroom.delay" in str(dict(method))
        lane = (getattr(method, "arguments", None) or {}).get("postroom-lane", "0")
        if changes and not repeated and lane in {"0", "1"} and (left.pop() if left else None) == 0:
            raise asyncio.CancelledError
        return begin(channel, method)

    old, new = await connect(before), await connect(after)
    for step in count():
        await old.apply_topology({"billing": [TOPIC]})
        left[:] = range(step + 1)
        with monkeypatch.context() as patch:
            patch.setattr(Channel, "begin", crashing)
            done = await asyncio.gather(
                new.apply_topology({"billing": [TOPIC]}), return_exceptions=True
            )

        await new.apply_topology({"billing": [TOPIC]})

        await publish(await connect(after), "a", "b")
        async with subscribe(new) as box:
            assert await drain(box, 2) == ["a", "b"]
        assert len(await old.check_subscription("billing", [TOPIC], repair=False)) == 1
        assert await new.drop_group("billing") == 0
        if done == [None]:
            break
    queues = rabbit.api("GET", "/queues/{vhost}")
    assert step > 5
    assert [one["name"] for one in queues if one["name"].startswith(exchange)] == []


@pytest.mark.parametrize("partitions", [None, 2])
async def test_closing_the_broker_sends_delayed_acknowledgements(connect, partitions):
    broker = await connect(partitions, "billing")
    await publish(broker, *"abcdefgh")
    async with subscribe(broker, prefetch=8) as box:
        deliveries = [await receive(box) for _ in range(8)]
        await deliveries[0].ack()

        await broker.close()

    async with subscribe(await connect(partitions)) as box:
        assert (await receive(box)).message.id == "b"
