"""Partitions on NATS: the shared contract, the wire format, and what only JetStream can do."""

import asyncio
import json
import re
from contextlib import suppress
from dataclasses import replace
from datetime import timedelta
from pathlib import Path

import pytest
from nats.js.api import AckPolicy, ConsumerConfig

from postroom.brokers.nats import NatsBroker
from postroom.brokers.nats.jetstream import JetStream
from postroom.brokers.nats.partition import Partition
from postroom.errors import BrokerUnavailable, SettingsError
from postroom.message import Message
from postroom.store.lane import lane_of
from postroom.testing.conformance.broker_stage import SOON, TIMEOUT, drain, receive
from postroom.testing.conformance.broker_suite import BrokerSuite
from postroom.testing.conformance.partition_suite import KEYS, PartitionSuite
from tests.brokers.nats.faults import NatsFaults
from tests.brokers.nats.own_server import TOPIC, client, own, running
from tests.brokers.partitioned import ManyPartitions
from tests.support.waiting import until

__all__ = ["client", "own"]

PAGE = Path(__file__).parents[3] / "docs/drivers/nats.md"


class Hooks(NatsFaults):
    @pytest.fixture(autouse=True)
    def _create_sandbox(self, jetstream, request):
        self.sandbox = jetstream
        self.delivery_lease = timedelta(seconds=1 if "frozen" in request.node.name else 30)

    def make_partitioned(self, _directory, partitions, **options):
        url, stream = self.reachable(self.sandbox.url), self.sandbox.stream
        return NatsBroker(
            url, stream=stream, ack_wait=self.delivery_lease, partitions=partitions, **options
        )

    async def sever(self, broker):
        """Stop renewing, but leave the pull requests open."""
        for subscription in broker._subscriptions:
            for one in (subscription, *subscription._readers.values()):
                for task in one._tasks:
                    task.cancel()


@pytest.mark.soak_cases("4-3")
class TestPartitions(Hooks, PartitionSuite):
    pass


@pytest.mark.soak
class TestOnePartition(Hooks, BrokerSuite):
    partitions = 1

    def make_broker(self, directory):
        return self.make_partitioned(
            directory, self.partitions, declare=True, max_message_bytes=100_000
        )


class TestFourPartitions(ManyPartitions, TestOnePartition):
    partitions = 4


del BrokerSuite, PartitionSuite  # their tests run in the classes above


@pytest.fixture
async def connect(client, jetstream):
    async def make(partitions, *groups, **options):
        broker = client(jetstream.url, stream=jetstream.stream, partitions=partitions, **options)
        await broker.open()
        await broker.apply_topology({group: [jetstream.topic] for group in groups})
        return broker

    return make


async def publish(broker, topic, *names, key=KEYS[1]):
    messages = [Message(id=name, type="t", topic=topic, key=key, payload=b"{}") for name in names]
    assert not any(await broker.publish(messages, timeout=TIMEOUT))


async def test_a_topic_is_published_by_lane_while_a_group_has_partitions(connect, jetstream):
    topic = jetstream.topic

    await publish(await connect(4, "billing"), topic, "a")
    await jetstream.put(b"{}", headers={"Nats-Msg-Id": "foreign"})
    async with (await connect(4)).subscribe([topic], group="billing", prefetch=5) as box:
        assert sorted(await drain(box, 2)) == ["a", "foreign"]
    plain = await connect(None, "billing")
    await plain.apply_topology({"audit": [topic]})
    await publish(plain, topic, "b")

    first, last = await jetstream.stored(1), await jetstream.stored(3)
    assert first.subject == f"{jetstream.stream}-lane.{lane_of(KEYS[1], '')}.{topic}"
    assert first.headers["postroom-topic"] == last.subject == topic
    async with plain.subscribe([topic], group="audit", prefetch=5) as box:
        assert await drain(box, 3) == ["a", "foreign", "b"]


async def test_groups_of_one_topic_have_their_own_partitions(connect, jetstream):
    brokers = {
        "a": await connect(4, "a"),
        "b": await connect(3, "b"),
        "c": await connect(None, "c"),
    }

    await publish(brokers["a"], jetstream.topic, "1", "2")

    for group, broker in brokers.items():
        async with broker.subscribe([jetstream.topic], group=group, prefetch=5) as box:
            assert await drain(box, 2) == ["1", "2"]


@pytest.mark.soak_cases("before")
@pytest.mark.parametrize("when", ["before", "during"])
async def test_messages_taken_by_another_puller_still_come_first(connect, jetstream, when):
    """As the open pull request of a former owner takes them, before or after the takeover."""
    broker, topic = await connect(4, "billing"), jetstream.topic
    next_message = f"$JS.API.CONSUMER.MSG.NEXT.{jetstream.stream}.billing@1of4"
    async with jetstream.client() as other:
        inbox = await other.subscribe(other.new_inbox())

        async def take():
            await other.publish(next_message, b"1", reply=inbox.subject)
            return await inbox.next_msg(15)

        if when == "before":
            await publish(broker, topic, "1", "2", "3", "4")
            taken = await take()
        async with broker.subscribe([topic], group="billing", prefetch=1) as box:
            if when == "during":
                await publish(broker, topic, "0", "1", "2", "3", "4")
                first = await receive(box)
                taken = await take()
                await first.ack()
            waiting = asyncio.ensure_future(drain(box, 4))

            async def passed():
                return (await broker.queues())[0].out > 1

            await until(passed)
            await taken.nak()

            assert await waiting == ["1", "2", "3", "4"]


async def take_as_former_owner(connection, jetstream, count):
    inbox = await connection.subscribe(connection.new_inbox())
    next_message = f"$JS.API.CONSUMER.MSG.NEXT.{jetstream.stream}.billing@0of1"
    await connection.publish(next_message, b"%d" % count, reply=inbox.subject)
    return [await inbox.next_msg(15) for _ in range(count)]


@pytest.mark.soak
async def test_a_new_owner_waits_however_late_a_redelivery_is(connect, jetstream, caplog):
    broker = await connect(1, "billing", ack_wait=timedelta(seconds=1))
    await publish(broker, jetstream.topic, "1", "2", "3")
    async with jetstream.client() as former:
        [first] = await take_as_former_owner(former, jetstream, 1)
        await first.nak(delay=60)
        await former.flush()
        async with broker.subscribe([jetstream.topic], group="billing", prefetch=5) as box:
            receiving = asyncio.ensure_future(receive(box))

            async def overdue():
                return receiving.done() or "billing@0of1 delivers nothing" in caplog.text

            await until(overdue)
            await former.publish(first.reply, b"-NAK")

            assert (await receiving).message.id == "1"
            assert await drain(box, 2) == ["2", "3"]


async def test_a_late_acknowledgement_does_not_hide_a_missing_message(
    connect, jetstream, monkeypatch
):
    broker = await connect(1, "billing")
    await publish(broker, jetstream.topic, "1")
    await publish(broker, jetstream.topic, "other", key=KEYS[0])
    await publish(broker, jetstream.topic, "2")
    count_missing, miscounted = Partition._missing, asyncio.Event()
    async with jetstream.client() as former:
        first, other = await take_as_former_owner(former, jetstream, 2)
        await former.request(other.reply, b"-NAK", timeout=15)

        async def acknowledge_then_count(reader):
            if len(reader._held) < 2 or miscounted.is_set():
                return await count_missing(reader)
            await other.ack_sync(15)
            counts = await count_missing(reader)
            miscounted.set()
            return counts

        monkeypatch.setattr(Partition, "_missing", acknowledge_then_count)
        async with broker.subscribe([jetstream.topic], group="billing", prefetch=5) as box:
            await miscounted.wait()
            await first.nak()

            assert await drain(box, 2) == ["1", "2"]


@pytest.mark.soak
async def test_a_failed_subscription_does_not_keep_messages_from_the_next_owner(connect, jetstream):
    """A consumer leaves a failed subscription only after it has waited for its handlers."""
    old = await connect(1, "billing", ack_wait=timedelta(seconds=1))
    new, topic = await connect(1), jetstream.topic
    await publish(old, topic, "1")
    async with old.subscribe([topic], group="billing", prefetch=1) as failed:
        await receive(failed)
        failed.fail("a request timed out")
        await publish(old, topic, "2", "3")

        async with new.subscribe([topic], group="billing", prefetch=5) as box:
            assert (await receive(box)).message.id == "1"
            assert await drain(box, 2) == ["2", "3"]


async def test_the_consumer_of_another_program_is_named(connect, jetstream):
    await connect(None, "billing")
    config = ConsumerConfig(
        durable_name="archive", filter_subject=jetstream.topic, ack_policy=AckPolicy.EXPLICIT
    )
    async with jetstream.jetstream() as context:
        await context.add_consumer(jetstream.stream, config)
        with pytest.raises(SettingsError, match="'archive' of another program") as refused:
            await connect(4, "billing")

        [lanes] = re.findall(r"add '(.+?)'", refused.value.reason)
        both = replace(config, filter_subject=None, filter_subjects=[jetstream.topic, lanes])
        await context.add_consumer(jetstream.stream, both)
        await publish(await connect(4, "billing"), jetstream.topic, "a")

        async def pending():
            return (await context.consumer_info(jetstream.stream, "archive")).num_pending

        assert await until(pending) == 1  # the server counts it after the confirm


async def test_a_new_group_is_refused_if_older_keys_have_no_lanes(connect, jetstream):
    await publish(await connect(None, "audit"), jetstream.topic, "a")

    with pytest.raises(SettingsError, match="consume with no partitions first"):
        await connect(4, "billing")


async def test_declare_and_doctor_report_other_partitions_and_move_nothing(connect, jetstream):
    await connect(4, "billing")
    broker = await connect(2, declare=True)

    [found] = await broker.check_subscription("billing", [jetstream.topic], repair=True)
    with pytest.raises(BrokerUnavailable, match=re.escape(found.problem)):
        async with broker.subscribe([jetstream.topic], group="billing", prefetch=1):
            pass

    assert "partitions=4 in the broker, but the URL has partitions=2" in found.problem


@pytest.mark.soak
@pytest.mark.parametrize(("before", "after"), [(None, 2), (2, 3), (2, None)])
@pytest.mark.parametrize("writes", range(9))
async def test_a_move_can_be_repeated_after_any_step(
    connect, jetstream, monkeypatch, before, after, writes
):
    old, topic = await connect(before, "billing"), jetstream.topic
    await publish(old, topic, "handled")
    async with old.subscribe([topic], group="billing", prefetch=1) as box:
        await drain(box, 1)
    request, allowed = JetStream.request, iter(range(writes))

    async def failing(self, what, body=None):
        if re.search("CREATE|DELETE|UPDATE|PURGE", what) and next(allowed, None) is None:
            raise BrokerUnavailable("crashed")
        return await request(self, what, body)

    with monkeypatch.context() as patch, suppress(BrokerUnavailable):
        patch.setattr(JetStream, "request", failing)
        await connect(after, "billing")
    new = await connect(after, "billing")

    await publish(new, topic, "new")
    assert [one.ready for one in await new.queues()] == [1]
    async with new.subscribe([topic], group="billing", prefetch=1) as box:
        assert await drain(box, 1) == ["new"]


def permissions(*roles):
    rows = [re.search(rf"^\| {role} \| (.+) \|$", PAGE.read_text(), re.MULTILINE) for role in roles]
    subjects = [one for row in rows for one in re.findall("`(.+?)`", row[1])]
    return json.dumps({"publish": subjects, "subscribe": "_INBOX.>"})


@pytest.mark.soak
@pytest.mark.usefixtures("own")
async def test_the_permissions_on_the_page_are_enough(client):
    roles = {
        "relay": ("relay", "relay, with partitions"),
        "consumer": ("consumer", "consumer, with partitions"),
        "deployer": ("`topology --apply`", "`topology --apply`, with partitions"),
        "reader": ("`status`, `dead list`",),
    }
    users = "\n".join(
        f"{{ user: {user}, password: pw, permissions: {permissions(*rows)} }}"
        for user, rows in roles.items()
    )
    config = f"authorization {{ users = [\n{{ user: admin, password: pw }}\n{users}\n] }}"
    with running(config, user="admin:pw") as server:
        urls = [f"nats://{user}:pw@127.0.0.1:{server.port}" for user in roles]
        relay, consumer, deployer, reader = (client(url, partitions=4) for url in urls)
        plain = client(urls[2])
        for broker in (relay, consumer, deployer, reader, plain):
            await broker.open()
        for broker in (deployer, plain, deployer):
            await broker.apply_topology({"billing": [TOPIC]})
        await publish(relay, TOPIC, "a")

        assert not await consumer.check_subscription("billing", [TOPIC], repair=True)
        async with consumer.subscribe([TOPIC], group="billing", prefetch=1) as box:
            await (await receive(box)).retry(SOON, "not yet")
            await (await receive(box)).reject("poison")

            assert [(one.dead, one.consumers) for one in await reader.queues()] == [(1, 1)]
            assert len((await reader.queues())[0].owners) == 1
