"""Partitions on Redis: the shared contract, the keys, fencing and lost data."""

import re
from datetime import timedelta

import pytest

from postroom.brokers.partitions import partition_of
from postroom.brokers.redis import RedisBroker
from postroom.brokers.redis.publisher import Publisher
from postroom.errors import BrokerUnavailable, SettingsError
from postroom.testing.conformance.broker_stage import SOON, drain, receive
from postroom.testing.conformance.broker_suite import BrokerSuite
from postroom.testing.conformance.partition_suite import KEYS, PartitionSuite
from tests.brokers.partitioned import ManyPartitions
from tests.brokers.redis.faults import RedisFaults
from tests.brokers.redis.fixtures import TOPIC, ask, forget, freeze, ids, message, outcome, rights
from tests.support.waiting import until


class Hooks(RedisFaults):
    @pytest.fixture(autouse=True)
    def _create_sandbox(self, redis_url, prefix, request):
        self.url, self.prefix = redis_url, prefix
        self.delivery_lease = timedelta(seconds=1 if "frozen" in request.node.name else 30)
        yield
        forget(redis_url, prefix)

    def make_partitioned(self, _directory, partitions, **options):
        return RedisBroker(
            self.reachable(self.url),
            prefix=self.prefix,
            lease=self.delivery_lease,
            partitions=partitions,
            **options,
        )

    async def sever(self, broker):
        await freeze(broker)


@pytest.mark.soak_cases(
    "4-3",
    "uvloop",
    "test_a_live_owner_finishes_before_it_hands_over",
    "test_a_subscription_beyond_the_partitions_is_a_standby",
    "test_partitions_spread_evenly_and_few_move",
)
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
def connect(client, redis_url):
    async def make(partitions, *groups, url=redis_url, **options):
        broker = client(url, partitions=partitions, **options)
        await broker.open()
        await broker.apply_topology({group: [TOPIC] for group in groups})
        return broker

    return make


async def publish(broker, *names, key=KEYS[1]):
    assert not any(await outcome(broker, *(message(name, key=key) for name in names)))


def subscribe(broker, group="billing", prefetch=5):
    return broker.subscribe([TOPIC], group=group, prefetch=prefetch)


async def test_each_partition_is_a_stream_and_0_is_the_plain_one(connect, redis_url, prefix):
    broker = await connect(4, "billing")

    await publish(broker, "a", key=KEYS[0])
    await publish(broker, "b", key=KEYS[3])
    await ask(redis_url, "XADD", f"{prefix}:{TOPIC}", "*", "id", "foreign")

    assert await ids(redis_url, f"{prefix}:{TOPIC}") == ["a", "foreign"]
    assert await ids(redis_url, f"{prefix}.3of4:{TOPIC}") == ["b"]
    async with subscribe(broker) as box:
        assert sorted(await drain(box, 3)) == ["a", "b", "foreign"]


async def test_equal_entry_ids_of_two_partitions_are_different_messages(connect, redis_url, prefix):
    broker = await connect(2, "billing")
    for stream in (f"{prefix}:{TOPIC}", f"{prefix}.1of2:{TOPIC}"):
        await ask(redis_url, "XADD", stream, "1-1", "payload", "{}")

    async with subscribe(broker) as box:
        assert (await receive(box)).native_id != (await receive(box)).native_id


async def test_a_failed_subscription_stops_renewing_its_lease(connect):
    broker = await connect(2, "billing", lease=timedelta(seconds=1))
    await publish(broker, "a", key=KEYS[0])
    await publish(broker, "b", key=KEYS[1])
    async with subscribe(broker) as failed:
        failed.fail("a reader lost its connection")

        async with subscribe(await connect(2, lease=timedelta(seconds=1))) as successor:
            assert sorted(await drain(successor, 2)) == ["a", "b"]


async def test_an_entry_read_during_a_heartbeat_does_not_pass_a_lost_one(connect, monkeypatch):
    """A former owner that froze just before it joined takes the entries when it resumes."""
    broker = await connect(1, "billing")
    async with subscribe(broker) as box:
        former = box._readers[0].consumer
    async with subscribe(broker) as box:
        reader = box._readers[0]
        heartbeat = reader.consumer.heartbeat

        async def read_then_lose_both(topic, entry_ids):
            await publish(broker, "b")
            await until(lambda: reader.unacknowledged == 2)
            await reader.freeze()  # its next read would notice the other owner
            await former.fence()
            await former.claim(TOPIC, 5, takeover=True, everything=True)
            return await heartbeat(topic, entry_ids)

        await publish(broker, "a")
        await until(lambda: reader.unacknowledged == 1)
        monkeypatch.setattr(reader.consumer, "heartbeat", read_then_lose_both)
        await reader._heartbeat()

        assert (await receive(box)).message.id == "a"
        assert (await receive(box)).message.id == "b"


async def test_a_former_owner_can_neither_read_nor_claim(connect):
    broker = await connect(4, "billing")
    async with subscribe(broker) as box:
        former = box._readers[1].consumer
    await publish(broker, "a", "b", "c")
    async with subscribe(broker, prefetch=1) as box:
        first = await receive(box)

        assert await former.read_fenced([TOPIC], 5) is None
        entries, _ = await former.claim(TOPIC, 5, takeover=True, everything=True)
        assert not entries

        await first.ack()
        assert await drain(box, 2) == ["b", "c"]


async def test_lost_data_is_recreated_with_its_partitions_and_groups(connect, redis_url, prefix):
    broker = await connect(4, "billing", "audit")
    async with subscribe(broker):
        pass
    forget(redis_url, prefix)

    with pytest.raises(BrokerUnavailable, match="it was recreated"):
        async with subscribe(broker):
            pass

    await publish(broker, "a")
    assert await ids(redis_url, f"{prefix}.1of4:{TOPIC}") == ["a"]
    for group in ("billing", "audit"):
        async with subscribe(broker, group) as box:
            assert await drain(box, 1) == ["a"]


@pytest.mark.parametrize("recovery", ["consumer", "declare", "apply"])
async def test_lost_partitions_recover_after_others_wrote(connect, redis_url, prefix, recovery):
    broker, keys = await connect(4, "billing"), [*KEYS, "é😀", ""]
    async with subscribe(broker):
        pass
    forget(redis_url, prefix)
    await ask(redis_url, "XADD", f"{prefix}:{TOPIC}", "*", "id", "foreign", "key", KEYS[1])
    before, after = ([message(f"{key}/{n}", key=key) for key in keys] for n in (1, 2))
    assert not any(await outcome(await connect(4), *before))

    if recovery == "consumer":
        with pytest.raises(BrokerUnavailable, match="it was recreated"):
            async with subscribe(broker):
                pass
    else:
        broker = await (connect(4, "billing") if recovery == "apply" else connect(4, declare=True))
    async with subscribe(broker) as box:
        assert not any(await outcome(broker, *after))
        arrived = await drain(box, 2 * len(keys) + 1)

    assert set(arrived) == {"foreign", *(sent.id for sent in before + after)}
    for number in (1, 2, 3):
        expected = [sent.id for sent in before + after if partition_of(sent, 4) == number]
        assert await ids(redis_url, f"{prefix}.{number}of4:{TOPIC}") == expected


async def test_a_running_relay_waits_for_lost_partitions(connect, redis_url, prefix):
    broker = await connect(4, "billing")
    await publish(broker, "a")
    forget(redis_url, prefix)
    await ask(redis_url, "XADD", f"{prefix}:{TOPIC}", "*", "id", "foreign")

    [refusal] = await outcome(broker, message("b", key=KEYS[1]))

    assert "has no stream" in str(refusal)
    await connect(None, "billing")
    await publish(broker, "b")


@pytest.mark.parametrize("missing_stream", ["refuse", "create"])
@pytest.mark.parametrize("partitions", [None, 4])
async def test_a_batch_written_just_after_partitions_return_stays_in_order(
    connect, redis_url, prefix, monkeypatch, partitions, missing_stream
):
    await ask(redis_url, "XADD", f"{prefix}:{TOPIC}", "*", "id", "foreign")
    relay = await connect(partitions, missing_stream=missing_stream, max_in_flight=2)
    await publish(relay, "a")
    send = Publisher._send

    async def restore_then_send(*arguments):
        await connect(4, "billing")
        return await send(*arguments)

    with monkeypatch.context() as patch:
        patch.setattr(Publisher, "_send", restore_then_send)
        await publish(relay, "b", "c", "d")
    await publish(relay, "e")

    assert await ids(redis_url, f"{prefix}.1of4:{TOPIC}") == list("abcde")


async def publish_to_plain_stream(url, prefix, name):
    fields = ("id", name, "type", "t", "content_type", "text/plain", "key", KEYS[1])
    await ask(url, "XADD", f"{prefix}:{TOPIC}", "*", *fields)


async def test_a_misplaced_entry_does_not_overtake_its_key(connect, redis_url, prefix):
    broker = await connect(4, "billing", "audit")
    await publish(broker, *"abcdef")
    for name in "gh":
        await publish_to_plain_stream(redis_url, prefix, name)

    for group in ("billing", "audit"):
        async with subscribe(broker, group, prefetch=1) as box:
            assert await drain(box, 8) == list("abcdefgh")


async def test_groups_move_together_and_a_later_one_starts_at_the_move(connect):
    plain = await connect(None, "billing", "audit")
    await publish(plain, "old")
    for group in ("billing", "audit"):
        async with subscribe(plain, group) as box:
            await drain(box, 1)

    broker = await connect(4, "billing", "audit")
    await publish(broker, "new")
    await connect(4, "shipping")

    assert [one.ready for one in await broker.queues()] == [1, 1, 1]


async def test_partitioned_entries_without_a_group_prevent_a_move(connect):
    await publish(await connect(2, missing_stream="create"), "a")

    with pytest.raises(SettingsError, match="has 1 entries and no group"):
        await connect(4, "billing")


async def test_a_publish_that_creates_streams_creates_partitions(connect, redis_url, prefix):
    await publish(await connect(4, missing_stream="create"), "a")

    async with subscribe(await connect(4, "billing")) as box:
        assert await drain(box, 1) == ["a"]
    assert await ids(redis_url, f"{prefix}.1of4:{TOPIC}") == ["a"]


async def test_declare_and_doctor_report_other_partitions_and_move_nothing(connect):
    await connect(4, "billing")
    broker = await connect(2, declare=True)

    [found] = await broker.check_subscription("billing", [TOPIC], repair=True)
    with pytest.raises(BrokerUnavailable, match=re.escape(found.problem)):
        async with subscribe(broker):
            pass

    assert "partitions=4 in the broker, but the URL has partitions=2" in found.problem


@pytest.mark.soak
@pytest.mark.parametrize(("before", "after"), [(None, 4), (4, 1), (4, None)])
async def test_a_consumer_that_runs_during_a_move_is_stopped(connect, before, after):
    old = await connect(before, "billing", lease=timedelta(seconds=1))
    async with subscribe(old) as box:
        await connect(after, "billing")

        with pytest.raises(BrokerUnavailable):
            await receive(box)

    with pytest.raises(BrokerUnavailable, match="but the URL has"):
        async with subscribe(old):
            pass


@pytest.mark.soak
async def test_consuming_continues_while_the_server_is_out_of_memory(connect, serve, prefix):
    server = serve()
    broker = await connect(4, "billing", url=server.url)
    await publish(broker, "a")
    await publish_to_plain_stream(server.url, prefix, "b")
    await ask(server.url, "CONFIG", "SET", "maxmemory", 1)

    async with subscribe(broker) as box:
        assert await drain(box, 2) == ["a", "b"]


@pytest.mark.soak
async def test_the_permissions_on_the_page_are_enough(connect, serve, prefix):
    server = serve()
    consumer = rights("consumer") + rights("consumer, with partitions")
    users = {
        "relay": [*rights("relay")[:4], *rights("relay, with partitions")],
        "consumer": consumer,
        "operator": consumer + rights("`topology --apply`, `status`, `dead`"),
    }
    for user, commands in users.items():
        await ask(server.url, "ACL", "SETUSER", user, "on", ">pw", f"~{prefix}*", *commands)
    urls = {user: server.url.replace("://", f"://{user}:pw@") for user in users}
    await connect(2, "billing", url=urls["operator"])
    operator = await connect(4, "billing", url=urls["operator"])

    async with subscribe(await connect(4, url=urls["consumer"])) as box:
        await publish(await connect(4, url=urls["relay"]), "a")
        await (await receive(box)).retry(SOON, "not yet")
        await (await receive(box)).reject("poison")

        assert [one.consumers for one in await operator.queues()] == [None, 1]
        assert len((await operator.queues())[1].owners) == 1
    assert await operator.replay_dead("billing") == 1
    assert await operator.drop_group("billing") == 1
