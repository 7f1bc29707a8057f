"""Consuming a stream and a consumer that others own, and pruning filters."""

from datetime import UTC, datetime

import pytest

from postroom import Source
from postroom.brokers.nats import NatsBroker
from postroom.errors import (
    BrokerUnavailable,
    DeliveryLost,
    InvalidOperation,
    SettingsError,
    TopologyMissing,
)
from tests.brokers.nats.fixtures import client, kinds, message, outcome, receive, theirs
from tests.brokers.nats.own_server import running
from tests.support.nats import Sandbox

__all__ = ["client", "theirs"]

GROUPS = {"billing": ["Order Placed"]}


@pytest.fixture
def reader(client, theirs):
    async def make(**fields):
        broker = client()
        source = Source(**{"stream": theirs.stream, **fields})
        broker.set_source("billing", source, broker_retries=False)
        await broker.open()
        return broker

    return make


async def add_consumer(theirs, name="old", **config):
    async with theirs.jetstream() as context:
        return (await context.add_consumer(theirs.stream, durable_name=name, **config)).config


def subscribe(broker, prefetch=10):
    return broker.subscribe(GROUPS["billing"], group="billing", prefetch=prefetch)


async def acknowledge(deliveries, count):
    payloads = b""
    for _ in range(count):
        delivery = await receive(deliveries)
        payloads += delivery.message.payload
        await delivery.ack()
    return payloads


async def names_in(state, broker, groups):
    return [part.name for part in await broker.inspect_topology(groups) if part.state == state]


@pytest.mark.parametrize("has_leases", [True, pytest.param(False, marks=pytest.mark.soak)])
async def test_the_old_consumers_pending_messages_come_first(reader, theirs, has_leases):
    await add_consumer(theirs, ack_wait=1, max_ack_pending=3)
    for number in range(5):
        await theirs.put(b"%d" % number)
    async with theirs.jetstream() as context:
        old = await context.pull_subscribe_bind("old", theirs.stream)
        await (await old.fetch(3))[0].ack_sync()
    broker = await reader(group="old")
    if has_leases:
        await broker.apply_topology(GROUPS)

    [queue] = await broker.queues()
    async with subscribe(broker) as deliveries:
        assert await acknowledge(deliveries, 4) == b"1234"

    assert (queue.group, queue.ready, queue.out) == ("billing", 2, 2)


async def test_a_consumer_that_drops_messages_is_refused_until_it_is_edited(reader, theirs):
    await add_consumer(theirs, max_deliver=5)
    await theirs.put(b"0")
    broker = await reader(group="old")

    [problem] = await broker.check_subscription("billing", ["x"], repair=False)
    with pytest.raises(SettingsError, match=r"after 5 deliveries.*max_deliver to -1"):
        async with subscribe(broker):
            pass
    await add_consumer(theirs, max_deliver=-1)

    assert not problem.advisory
    async with subscribe(broker) as deliveries:
        assert await acknowledge(deliveries, 1) == b"0"


async def test_the_old_consumer_continues_after_a_stop(reader, theirs):
    await add_consumer(theirs, ack_wait=600)
    for number in range(9):
        await theirs.put(b"%d" % number)
    broker = await reader(group="old")
    await broker.apply_topology(GROUPS)
    async with subscribe(broker, prefetch=4) as deliveries:
        held = [await receive(deliveries) for _ in range(4)]
        await held[0].ack()
        await held[2].ack()

    await broker.close()

    async with theirs.jetstream() as context:
        old = await context.pull_subscribe_bind("old", theirs.stream)
        payloads = [(await old.fetch(1, timeout=30))[0].data for _ in range(7)]
    assert b"".join(payloads) == b"1345678"


async def test_a_foreign_consumer_with_our_name_is_never_changed(reader, theirs):
    config = await add_consumer(theirs, "billing", filter_subject=theirs.topic)
    topics = [f"{theirs.stream}.other", "typo.*"]
    broker = await reader(topics=topics)

    await broker.apply_topology({"billing": topics})
    await broker.remove_unused({"billing": topics})
    problems = await broker.check_subscription("billing", topics, repair=True)
    with pytest.raises(InvalidOperation):
        await broker.drop_group("billing")

    assert [problem.fix.split()[0] for problem in problems] == ["ask", "correct"]
    async with theirs.jetstream() as context:
        assert (await context.consumer_info(theirs.stream, "billing")).config == config


async def test_patterns_select_the_same_samples_and_deliveries(reader, theirs):
    for number, subject in enumerate(["a", "a.b.c", "b.c.d", "b.c", "a.b", "c"]):
        await theirs.put(b"%d" % number, subject=f"{theirs.stream}.{subject}")
    topics = [f"{theirs.stream}.{pattern}" for pattern in ("a.#", "a.b", "b.*")]
    broker = await reader(topics=topics)

    samples = await broker.sample(topics, group="billing", limit=9)
    assert await broker.sample(topics, group="billing", limit=2) == samples[-2:]
    assert await names_in("found", broker, {"billing": topics}) == [theirs.stream]
    await broker.apply_topology({"billing": topics})

    assert b"".join(sample.message.payload for sample in samples) == b"0134"
    async with subscribe(broker) as deliveries:
        for sample in samples:
            delivery = await receive(deliveries)
            assert (delivery.message, delivery.native_id) == (sample.message, sample.native_id)


@pytest.mark.parametrize("at_time", [True, False])
@pytest.mark.parametrize("is_named", [True, False])
async def test_start_applies_only_to_a_new_consumer(reader, theirs, jetstream, at_time, is_named):
    await jetstream.make()
    stream = theirs if is_named else jetstream
    await stream.put(b"old")
    start = datetime.now(UTC) if at_time else "latest"
    broker = await reader(stream=theirs.stream if is_named else None, start=start)

    await broker.apply_topology({"billing": [stream.topic]})
    await stream.put(b"new")
    await broker.apply_topology({"billing": [stream.topic, f"{stream.topic}-2"]})

    async with subscribe(broker) as deliveries:
        assert await acknowledge(deliveries, 1) == b"new"


async def test_the_own_stream_is_needed_only_for_publishing(reader, jetstream):
    broker = await reader()

    await broker.ping()
    assert await broker.diagnose() == []
    assert kinds(await outcome(broker, message("a", topic=jetstream.topic))) == [TopologyMissing]

    assert "nothing can be published" in (await broker.diagnose())[0].problem
    with pytest.raises(TopologyMissing):
        await broker.ping()


async def test_a_standby_continues_in_order_and_revokes_deliveries(reader, theirs):
    await add_consumer(theirs, ack_wait=1)
    for number in range(3):
        await theirs.put(b"%d" % number)
    first, second = await reader(group="old"), await reader(group="old")
    await first.apply_topology(GROUPS)

    async with subscribe(first, prefetch=1) as active, subscribe(second) as standby:
        held = await receive(active)
        assert not held.is_revoked
        with pytest.raises(BrokerUnavailable, match="stays in the stream"):
            await held.reject("failed")
        active.fail("stops renewing its lease")

        assert await acknowledge(standby, 3) == b"012"
        assert held.is_revoked


@pytest.mark.parametrize("layout", ["plain", "partitioned", "named"])
async def test_a_dropped_topic_is_reported_and_removed(client, reader, theirs, jetstream, layout):
    stream = theirs if layout == "named" else jetstream
    dropped = f"{stream.stream}.dropped"
    broker = client(partitions=2 if layout == "partitioned" else None)
    if layout == "named":
        broker = await reader(topics=[stream.topic])
    await broker.open()
    await broker.apply_topology({"billing": [stream.topic, dropped]})
    await stream.put(b"kept")
    groups = {"billing": [stream.topic]}

    assert await names_in("unused", broker, groups) == [f"{dropped} -> billing"]
    await broker.remove_unused(groups)
    await stream.put(b"", subject=dropped)

    assert {part.state for part in await broker.inspect_topology(groups)} == {"found"}
    assert await names_in("missing", broker, {"billing": [dropped]}) == [f"{dropped} -> billing"]
    assert await broker.drop_group("billing") == 1


@pytest.mark.parametrize("field", ["stream", "group"])
async def test_a_misspelled_name_is_not_created(reader, field):
    broker = await reader(**{field: "typo"})

    with pytest.raises(TopologyMissing, match=rf"correct Source\({field}="):
        await broker.apply_topology(GROUPS)


@pytest.mark.parametrize(
    "config", [{"deliver_subject": "push"}, {"ack_policy": "all"}, {"headers_only": True}]
)
async def test_an_unsuitable_consumer_is_refused(reader, theirs, config):
    await add_consumer(theirs, **config)

    with pytest.raises(SettingsError, match="a new one beside it"):
        async with subscribe(await reader(group="old")):
            pass


async def test_a_pattern_in_the_own_stream_is_reported(reader):
    broker = await reader(stream=None)

    [problem] = await broker.check_subscription("billing", ["loan.#"], repair=False)

    assert "loan.# is a pattern" in problem.problem


@pytest.mark.parametrize(
    ("source", "broker_retries", "reason"),
    [
        (Source(stream="ORDERS"), True, 'use mode="direct"'),
        (Source(stream="orders.new"), False, "subjects go in"),
        (Source(stream="ORDERS", topics=["a.#.b"]), False, "only at the end"),
    ],
)
def test_an_unusable_source_is_refused(source, broker_retries, reason):
    with pytest.raises(SettingsError, match=reason):
        NatsBroker().set_source("billing", source, broker_retries=broker_retries)


_USERS = """
authorization { users = [
  { user: admin, password: pw }
  { user: reader, password: pw, permissions: { subscribe: "_INBOX.>", publish: [
    "$JS.API.CONSUMER.INFO.ORDERS.old", "$JS.API.CONSUMER.MSG.NEXT.ORDERS.old"
    "$JS.ACK.ORDERS.old.>" ] } }
] }
"""


@pytest.mark.soak
async def test_the_permissions_of_the_old_consumer_are_enough(client):
    with running(_USERS, user="admin:pw") as server:
        theirs = Sandbox(server.url, "ORDERS", "orders.new")
        await theirs.make()
        await add_consumer(theirs)
        await theirs.put(b"1")
        broker = client(f"nats://reader:pw@127.0.0.1:{server.port}")
        broker.set_source("billing", Source(stream="ORDERS", group="old"), broker_retries=False)
        await broker.open()

        await broker.ping()
        await broker.apply_topology(GROUPS)
        assert await names_in("missing", broker, GROUPS) == []
        assert await broker.check_subscription("billing", ["x"], repair=True) == []
        assert await broker.dead_letters() == []
        assert await broker.kept_for(["x"]) is None
        assert [queue.ready for queue in await broker.queues()] == [1]
        async with subscribe(broker) as deliveries:
            assert await acknowledge(deliveries, 1) == b"1"


@pytest.mark.parametrize("ordered", [False, True])
async def test_an_overdue_delivery_is_revoked_only_with_later_ones(client, jetstream, ordered):
    broker = client()
    broker.set_ordered("billing", ordered=ordered)
    await broker.open()
    await broker.apply_topology({"billing": [jetstream.topic]})
    await outcome(broker, *(message(name, topic=jetstream.topic, key="k") for name in "ab"))

    async with subscribe(broker) as deliveries:
        overdue, later = await receive(deliveries), await receive(deliveries)
        overdue._extended_at -= 60
        assert overdue.is_revoked == ordered
        with pytest.raises(DeliveryLost):
            await overdue.release()

        assert later.is_revoked == ordered
