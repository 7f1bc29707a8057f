"""Consuming a stream and a group that others own."""

import asyncio
import json
import shlex
from dataclasses import make_dataclass, replace
from datetime import UTC, datetime, timedelta

import pytest
from redis import Redis

from postroom import Postroom, Source
from postroom.brokers.redis import RedisBroker
from postroom.cli.exit_codes import InvalidUsage
from postroom.cli.supervisor import require_shareable
from postroom.codecs import decode
from postroom.errors import BrokerUnavailable, InvalidOperation, SettingsError, TopologyMissing
from postroom.operations import Operations
from tests.brokers.redis.fixtures import TOPIC, ask, billing, message, opened, outcome, receive

GROUPS = {"billing": [TOPIC]}


@pytest.fixture
async def stream(redis_url, prefix):
    name = f"{prefix}-orders"
    await ask(redis_url, "XGROUP", "CREATE", name, "old", 0, "MKSTREAM")
    return name


@pytest.fixture
def reader(client, redis_url, stream):
    async def make(options=None, **fields):
        broker = await opened(client, redis_url, **(options or {}))
        source = Source(**{"stream": stream, "group": "old", **fields})
        broker.set_source("billing", source, broker_retries=True)
        return broker

    return make


async def add(url, stream, count):
    script = "for n = 1, tonumber(ARGV[1]) do redis.call('XADD', KEYS[1], n .. '000-0', 'n', n) end"
    await ask(url, "EVAL", script, 1, stream, count)


async def read_as(url, stream, name, count):
    """Read new entries as the old consumer does, and return their numbers."""
    with Redis.from_url(url, protocol=2) as plain:
        reply = plain.xreadgroup("old", name, {stream: ">"}, count)
    return [int(fields[b"n"]) for _, entries in reply for _, fields in entries]


async def acknowledge(deliveries, count):
    numbers = []
    for _ in range(count):
        delivery = await receive(deliveries)
        numbers.append(int(delivery.message.headers["n"]))
        await delivery.ack()
    return numbers


async def test_pending_entries_come_first_and_nothing_is_deleted(reader, redis_url, stream):
    await add(redis_url, stream, 7)
    await read_as(redis_url, stream, "b", 3)
    await read_as(redis_url, stream, "a", 2)
    await ask(redis_url, "XACK", stream, "old", "1000-0")
    broker = await reader({"delete_acked": True, "maxlen": 1, "partitions": 4})

    [queue] = await broker.queues()
    [problem] = await broker.check_subscription("billing", [TOPIC], repair=True)
    async with billing(broker, prefetch=2) as deliveries:
        assert await acknowledge(deliveries, 6) == [2, 3, 4, 5, 6, 7]
    with pytest.raises(InvalidOperation):
        await broker.drop_group("billing")

    assert (queue.group, queue.ready, queue.out, queue.consumers) == ("billing", 2, 4, 0)
    assert (problem.advisory, problem.fix) == (True, "stop the old consumer")
    assert await ask(redis_url, "XLEN", stream) == 7


@pytest.mark.parametrize("handled", [0, 2])
async def test_the_old_consumer_continues_after_a_stop(reader, redis_url, stream, caplog, handled):
    await add(redis_url, stream, 9)
    broker = await reader()
    async with billing(broker, prefetch=4) as deliveries:
        await acknowledge(deliveries, handled)
        await receive(deliveries)
    async with billing(broker, prefetch=4) as deliveries:
        assert (await receive(deliveries)).redelivered

    await broker.close()

    [queue] = await (await reader()).queues()
    assert (queue.ready, queue.out) == (9 - handled, 0)
    assert await read_as(redis_url, stream, "a", 9) == list(range(handled + 1, 10))
    assert "pending" not in caplog.text


async def test_a_stop_reports_entries_before_a_handled_one(reader, redis_url, stream, caplog):
    await add(redis_url, stream, 5)
    broker = await reader()
    async with billing(broker, prefetch=5) as deliveries:
        held = [await receive(deliveries) for _ in range(5)]
        await held[0].ack()
        await held[2].ack()

    await broker.close()

    [warning] = [text for text in caplog.messages if "has left 1 of the entries" in text]
    assert await read_as(redis_url, stream, "a", 9) == [4, 5]
    await ask(redis_url, *shlex.split(warning.split("`")[1]))
    assert await read_as(redis_url, stream, "a", 9) == [2, 3, 4, 5]


async def test_an_unordered_worker_that_stops_leaves_the_group_to_its_peer(
    reader, redis_url, stream, caplog
):
    await add(redis_url, stream, 4)
    staying, stopping = await reader(), await reader()
    for broker in (staying, stopping):
        broker.set_ordered("billing", ordered=False)

    async with staying.subscribe([], group="billing", prefetch=1) as deliveries:
        first = await anext(deliveries)
        async with stopping.subscribe([], group="billing", prefetch=1) as others:
            await anext(others)
        await stopping.close()
        [queue] = await staying.queues()
        await first.ack()

        assert (queue.consumers, queue.stranded) == (1, None)
        assert "has left" not in caplog.text
        assert (await anext(deliveries)).broker_position.endswith(("2000-0", "3000-0"))


async def test_status_and_doctor_report_what_a_kill_left(tmp_path, redis_url, prefix, stream):
    await add(redis_url, stream, 5)
    await read_as(redis_url, stream, "postroom:killed", 3)
    await asyncio.sleep(1)  # its lease

    url = f"{redis_url}?prefix={prefix}&lease=1s"
    async with Postroom.from_url(f"sqlite:///{tmp_path}/shop.db", broker=url) as app:
        await app.store.migrate()
        consumer = app.consumer("billing", source=Source(stream=stream, group="old"))
        operations = Operations(app)
        status, report = await operations.status(consumer), await operations.checks(consumer)
        [problem] = [text for text in status.problems if "has left 3 of the entries" in text]
        await ask(redis_url, *shlex.split(problem.split("`")[1]))

        assert any("has left 3" in finding.problem for finding in report.findings)
        assert await read_as(redis_url, stream, "a", 9) == [1, 2, 3, 4, 5]
        assert not any("has left" in text for text in (await operations.status(consumer)).problems)


async def test_a_stop_keeps_the_count_of_attempts(reader, redis_url, stream):
    await add(redis_url, stream, 1)
    broker = await reader()
    async with billing(broker) as deliveries:
        await (await receive(deliveries)).retry(timedelta(0), "failed")
        await receive(deliveries)

    await broker.close()

    async with billing(await reader()) as deliveries:
        assert (await receive(deliveries)).attempt == 2


async def test_a_takeover_claims_more_than_one_page_of_entries(reader, redis_url, stream):
    await add(redis_url, stream, 10_001)
    await read_as(redis_url, stream, "a", 10_001)

    async with billing(await reader()):
        assert await ask(redis_url, "XPENDING", stream, "old", "-", "+", 1, "a") == []


async def test_foreign_fields_are_headers_and_samples_equal_deliveries(reader, redis_url, stream):
    fields = {"id": "7", "type": "book", "key": "é", "version": "2", "expires_at": "1"}
    flat = [text for pair in fields.items() for text in pair]
    await ask(redis_url, "XADD", stream, "*", *flat, "data", b"\xff\0")
    await ask(redis_url, "XADD", stream, "*", *flat)
    broker = await reader(payload_field="data")

    samples = await broker.sample([TOPIC], group="billing", limit=5)
    assert await broker.sample([TOPIC], group="billing", limit=1) == samples[1:]
    async with billing(broker) as deliveries:
        for sample in samples:
            delivery = await receive(deliveries)
            received = delivery.message
            assert (received, delivery.native_id) == (sample.message, sample.native_id)
            assert (received.id, received.type, received.headers) == ("", stream, fields)
            assert received.key is received.version is received.expires_at is None

    assert samples[0].message.payload == b"\xff\0"
    assert json.loads(samples[1].message.payload) == fields
    assert decode(samples[1].message, make_dataclass("Book", [("id", int)])).id == 7


async def test_an_entry_of_a_relay_keeps_its_meaning(reader, prefix):
    name = f"{prefix}:{TOPIC}"
    broker = await reader({"declare": True}, stream=name, group=None, payload_field="data")
    sent = message("a", key="k", version=3)
    await outcome(broker, sent)

    async with billing(broker) as deliveries:
        assert (await receive(deliveries)).message == replace(sent, topic=name)


@pytest.mark.parametrize(
    ("start", "first"), [("earliest", 1), (datetime.fromtimestamp(2, UTC), 2), ("latest", 4)]
)
@pytest.mark.parametrize("is_named", [True, False])
async def test_start_applies_only_to_a_new_group(reader, redis_url, prefix, start, first, is_named):
    name = f"{prefix}:{TOPIC}"
    await add(redis_url, name, 3)
    broker = await reader(stream=name if is_named else None, group=None, start=start)

    parts = await broker.inspect_topology(GROUPS)
    await broker.apply_topology(GROUPS)
    await ask(redis_url, "XADD", name, "*", "n", 4)
    await broker.apply_topology(GROUPS)

    assert [(part.state, part.foreign) for part in parts] == [
        ("found", is_named),
        ("missing", False),
    ]
    async with billing(broker) as deliveries:
        assert await acknowledge(deliveries, 1) == [first]


@pytest.mark.parametrize("field", ["stream", "group"])
async def test_a_misspelled_name_is_not_created(reader, prefix, field):
    broker = await reader({"declare": True}, **{field: f"{prefix}-typo"})

    with pytest.raises(TopologyMissing, match=rf"correct Source\({field}="):
        await broker.apply_topology(GROUPS)


async def test_a_deleted_stream_is_not_restored(reader, redis_url, stream):
    async with billing(await reader({"lease": timedelta(seconds=1)})) as deliveries:
        await ask(redis_url, "DEL", stream)
        with pytest.raises(BrokerUnavailable):
            await receive(deliveries)

    assert await ask(redis_url, "EXISTS", stream) == 0


async def test_a_replay_adds_no_entry_and_needs_no_source(reader, client, redis_url, stream):
    await add(redis_url, stream, 2)
    broker = await reader()
    operator = await opened(client, redis_url)
    async with billing(broker) as deliveries:
        await (await receive(deliveries)).reject("failed")
        await (await receive(deliveries)).retry(timedelta(0), "failed")
        rejected = await receive(deliveries)
        await rejected.reject("failed")
    await ask(redis_url, "XTRIM", stream, "MAXLEN", 1)

    assert (await operator.dead_letters("billing"))[1].message == rejected.message
    assert await operator.replay_dead("billing") == 1
    with pytest.raises(InvalidOperation, match="trimmed"):
        await operator.replay_dead("billing")

    async with billing(broker) as deliveries:
        replayed = await receive(deliveries)
    assert (rejected.attempt, replayed.attempt) == (2, 1)
    assert (replayed.message, replayed.native_id) == (rejected.message, rejected.native_id)
    assert await ask(redis_url, "XLEN", stream) == 1
    assert [queue.dead for queue in await broker.queues()] == [1]


async def test_a_standby_continues_in_order_and_revokes_deliveries(reader, redis_url, stream):
    await add(redis_url, stream, 3)
    first, second = await reader({"lease": timedelta(seconds=1)}), await reader()

    async with billing(first, prefetch=1) as active, billing(second) as standby:
        held = await receive(active)
        assert not held.is_revoked
        assert not held.is_partitioned
        assert await second.check_subscription("billing", [TOPIC], repair=False) == []
        active.fail("stops renewing its lease")

        assert await acknowledge(standby, 3) == [1, 2, 3]
        assert held.is_revoked


@pytest.mark.parametrize(
    ("source", "reason"),
    [
        (Source(queue="orders"), "does not apply to Redis"),
        (Source(group="old"), "also needs stream="),
        (Source(stream="orders", topics=["a"]), "has no topics"),
        (Source(stream="orders", group="audit"), "only a part"),
    ],
)
def test_an_unusable_source_is_refused(source, reason):
    broker = RedisBroker()
    broker.set_source("audit", Source(stream="orders"), broker_retries=False)

    with pytest.raises(SettingsError, match=reason):
        broker.set_source("billing", source, broker_retries=False)


def test_several_workers_are_refused_only_if_they_would_reorder_keys(tmp_path):
    url = f"sqlite:///{tmp_path}/shop.db"
    default = Postroom.from_url(url, broker=RedisBroker())
    shared = Postroom.from_url(url, broker=RedisBroker(single_active_consumer=False))
    named = shared.consumer("billing", source=Source(stream="orders"))

    require_shareable(default, [default.consumer("audit")], unordered=False)
    require_shareable(shared, [named], unordered=False)
    require_shareable(shared, [shared.consumer("mail", ordered=False)], unordered=False)

    with pytest.raises(InvalidUsage, match="would reorder"):
        require_shareable(shared, [named, shared.consumer("audit")], unordered=False)
