"""Passive queries change nothing in a database or broker, and `apply` works on every broker."""

import asyncio
import json
import subprocess
import sys
from contextlib import suppress
from dataclasses import replace
from datetime import timedelta
from uuid import uuid4

import pytest

from postroom import Consumer
from postroom.brokers.memory import MemoryBroker
from postroom.brokers.rabbitmq import frames
from postroom.connections import sqlite3_transactions
from postroom.errors import InvalidOperation, MessageNotFound
from postroom.operations import Operations, Selection
from postroom.operations.changes.model import Outcome
from postroom.operations.status.reader import StatusReader
from tests.brokers.rabbitmq import fixtures as rabbit
from tests.brokers.redis import fixtures as streams
from tests.operations.system import ACTOR
from tests.support import kafka, nats, rabbitmq, servers
from tests.support.dead_letters import GROUP, RABBITMQ, opened, reject, write
from tests.support.servers import needed

NATS = needed(servers.nats_servers(), "NATS")
REDIS = needed(servers.redis_servers(), "Redis")
SERVICEBUS = needed(servers.servicebus_servers(), "the Service Bus stand-in")
SQS = needed(servers.sqs_servers(), "ElasticMQ") + needed(servers.sns_servers(), "moto")


async def run_all_queries(postroom, consumer, message_id):
    """Return the number of dead messages that they find."""
    operations = Operations(postroom, passive=True)
    status = await operations.status(consumer)
    await operations.checks(consumer)
    await operations.find(None, consumer)
    with suppress(MessageNotFound):
        await operations.timeline(message_id, consumer)
    listed = await operations.dead_letters(Selection(consumer=consumer.name), consumers=[consumer])
    await operations.dead_groups(consumers=[consumer])
    preview = await operations.preview("replay", Selection(consumer=consumer.name))
    await operations.outcome(preview.token, consumers=[consumer])
    reader = StatusReader(postroom, [consumer], monitoring=True, passive=True)
    snapshot = await reader.read()
    await reader.aclose()
    assert [one.error for one in (*status.brokers, *snapshot.brokers) if one.error] == []
    assert listed.total == preview.total
    return listed.total


async def replay_one_and_discard_one(postroom, ids, group=GROUP):
    """Return the outcomes, after checking that each token applies once."""
    operations, outcomes = Operations(postroom, passive=True), []
    for action, message_id in zip(("discard", "replay"), ids[1:], strict=True):
        picks = [(f"inbox:{group}", message_id)]
        token = (await Operations(postroom).preview(action, picks=picks)).token
        changed = [(await operations.apply(token, actor=ACTOR)).changed for _ in range(2)]
        assert changed == [1, 0]
        outcomes.append(await operations.outcome(token))
    assert [one.message.id for one in await postroom.broker.dead_letters(group)] == ids[:1]
    assert [one.action for one in await operations.audit()] == ["replay", "discard"]
    return outcomes


async def test_sqlite_files_are_neither_written_locked_nor_created(system):
    await system.fill()
    letter = await system.dead_letter()
    path = system.path / "shop.db"
    billing = Consumer("billing", begin=sqlite3_transactions(path), store=system.postroom.store)
    billing.on("bill")(lambda _message, _context: None)
    before = system.dump()

    with system.locked("shop.db", "broker.db"):
        assert await run_all_queries(system.postroom, billing, letter) == 3
        timeline = await Operations(system.postroom, passive=True).timeline(letter)

    assert [one.state for one in timeline.consumers] == ["dead"]
    assert system.dump() == before
    assert not (system.path / "audit.db").exists()


async def test_a_probe_is_refused(system):
    operations = Operations(system.postroom, passive=True)

    for query in (operations.status, operations.checks):
        with pytest.raises(InvalidOperation, match="passive"):
            await query(probe=True)


async def fail(*_, **__):
    raise AssertionError("this call may write")


class UnknownBroker(MemoryBroker):
    name = "unknown"
    features = replace(MemoryBroker().features, read_only_ping=False, browses_dead_letters=False)


async def test_an_unknown_driver_is_only_asked_for_its_queues(tmp_path, monkeypatch):
    async with opened(tmp_path, "memory:", "bill", broker=UnknownBroker()) as (postroom, consumer):
        operations = Operations(postroom, passive=True)
        await reject(postroom.broker, "bill", 0)
        assert not (await operations.dead_letters(consumers=[consumer])).warnings
        first, _ = await reject(postroom.broker, "bill", 2)
        for method in ("ping", "dead_letters"):
            monkeypatch.setattr(postroom.broker, method, fail)

        assert await run_all_queries(postroom, consumer, first) == 0
        groups, report = await operations.dead_groups(), await operations.checks(consumer)
        with pytest.raises(MessageNotFound) as raised:
            await operations.timeline(first)

    (warning,) = groups.warnings
    assert warning.code == "broker_not_read"
    assert f"2 dead letters of {GROUP}" in warning.message
    assert raised.value.__notes__ == [warning.message]
    (note,) = [note for note in report.notes if "offers no check" not in note.problem]
    assert len(report.notes) == 2
    assert all(text in note.problem for text in ("`begin`", "accepts messages", "dead letters"))


async def test_a_timeline_reads_no_dead_letters_that_cannot_have_the_message(system, monkeypatch):
    await system.dead_letter()
    (unsent,), (sent,), (handled,) = await system.dead(), await system.sent(), await system.sent()
    write(system, system.postroom.store.mark("billing", handled))
    monkeypatch.setattr("postroom.operations.timeline.evidence.can_browse", lambda _: False)
    monkeypatch.setattr(system.postroom.broker, "looks_up_dead_letters", False)
    operations = Operations(system.postroom, passive=True)

    found = [(await operations.timeline(one)).warnings for one in (unsent, handled, sent)]

    assert [[one.code for one in each] for each in found] == [[], [], ["broker_not_read"]]


@pytest.mark.soak
@pytest.mark.parametrize("server", RABBITMQ)
@pytest.mark.parametrize("queue_type", ["classic", "quorum"])
async def test_rabbitmq(server, queue_type, tmp_path, monkeypatch):
    with rabbitmq.sandbox(server.url) as sandbox:
        url = f"{sandbox.url}?declare=true&queue_type={queue_type}"
        async with opened(tmp_path, url, "bill") as (postroom, consumer):
            exchanges = sandbox.api("GET", "/exchanges/{vhost}?disable_stats=true")
            await run_all_queries(postroom, consumer, "none")
            assert sandbox.api("GET", "/exchanges/{vhost}?disable_stats=true") == exchanges
            ids = await reject(postroom.broker, "bill", 4)
            dead = postroom.broker._names.dead(GROUP)
            with monkeypatch.context() as patch:
                patch.setattr(frames, "publish_method", None)  # neither a probe nor a copy
                assert await run_all_queries(postroom, consumer, ids[0]) == 0

            assert await rabbit.count(sandbox.url, dead) == 4
            assert not (await rabbit.get(sandbox.url, dead)).redelivered
            outcomes = await replay_one_and_discard_one(postroom, ids[1:])

    assert [(one.unknown, one.warnings[0].code) for one in outcomes] == [(1, "broker_not_read")] * 2


@pytest.mark.parametrize("server", RABBITMQ)
async def test_a_missing_exchange_is_reported(server, tmp_path):
    with rabbitmq.sandbox(server.url) as sandbox:
        async with opened(tmp_path, sandbox.url, "bill") as (postroom, _):
            status = await Operations(postroom, passive=True).status()

    assert "does not exist" in status.brokers[0].error


@pytest.mark.parametrize("server", NATS)
async def test_nats(server, tmp_path):
    sandbox = nats.sandbox(server.url)

    async def state():
        async with sandbox.jetstream() as api:
            streams = [one for one in await api.streams_info() if sandbox.stream in one.config.name]
            return {
                one.config.name: (
                    one.state,
                    [each.delivered for each in await api.consumers_info(one.config.name)],
                )
                for one in streams
            }

    url = f"{sandbox.url}?stream={sandbox.stream}&declare=true"
    async with opened(tmp_path, url, sandbox.topic) as (postroom, consumer):
        await Operations(postroom, passive=True).status(consumer)
        await Operations(postroom, passive=True).checks(consumer)
        assert await state() == {}
        ids = await reject(postroom.broker, sandbox.topic, 3)
        before = await state()

        assert await run_all_queries(postroom, consumer, ids[0]) == 3

        assert await state() == before != {}
        outcomes = await replay_one_and_discard_one(postroom, ids)
    await sandbox.remove()
    assert outcomes == [Outcome(finished=1), Outcome(pending=1)]


@pytest.mark.parametrize("server", REDIS)
async def test_redis(server, tmp_path):
    prefix = f"test-{uuid4().hex[:12]}"

    def state():
        (keys,) = streams.do(server.url, ["KEYS", f"*{prefix}*"])
        return {key: streams.do(server.url, ["DUMP", key]) for key in keys}

    url = f"{server.url}?prefix={prefix}&declare=true"
    async with opened(tmp_path, url, "bill") as (postroom, consumer):
        await run_all_queries(postroom, consumer, "none")
        assert state() == {}
        ids = await reject(postroom.broker, "bill", 3)
        before = state()

        assert await run_all_queries(postroom, consumer, ids[0]) == 3

        assert state() == before != {}
        outcomes = await replay_one_and_discard_one(postroom, ids)
    streams.forget(server.url, prefix)
    assert outcomes == [Outcome(finished=1), Outcome(pending=1)]


@pytest.mark.soak
@pytest.mark.parametrize("server", SERVICEBUS)
async def test_servicebus(server, tmp_path, monkeypatch):
    from azure.servicebus.aio import ServiceBusReceiver, ServiceBusSender  # noqa: PLC0415

    topic, group = (f"{kind}-{uuid4().hex[:10]}" for kind in ("bill", "billing"))
    async with opened(tmp_path, f"{server.url}&declare=true", topic, group) as (postroom, consumer):
        ids = await reject(postroom.broker, topic, 3, group)
        before = await postroom.broker.dead_letters(group)

        with monkeypatch.context() as patch:
            patch.setattr(ServiceBusReceiver, "receive_messages", None)
            patch.setattr(ServiceBusSender, "send_messages", None)
            assert await run_all_queries(postroom, consumer, ids[0]) == 3

        assert await postroom.broker.dead_letters(group) == before
        outcomes = await replay_one_and_discard_one(postroom, ids, group)
    assert outcomes == [Outcome(finished=1), Outcome(pending=1)]


@pytest.mark.soak
@pytest.mark.parametrize("server", SQS)
async def test_sqs(server, tmp_path, monkeypatch):
    from botocore.client import BaseClient  # noqa: PLC0415

    actions, call = [], BaseClient._make_api_call

    def record(client, action, parameters):
        actions.append(action)
        return call(client, action, parameters)

    async def run_recorded_queries(message_id):
        with monkeypatch.context() as patch:
            patch.setattr(BaseClient, "_make_api_call", record)
            assert await run_all_queries(postroom, consumer, message_id) == 0

    queues = "&queues=*" if server.name == "elasticmq" else ""
    url = f"{server.url}&prefix={uuid4().hex[:10]}-&declare=true&wait_time=0s{queues}"
    async with opened(tmp_path, url, "bill") as (postroom, consumer):
        await run_recorded_queries("none")
        ids = await reject(postroom.broker, "bill", 3)
        await run_recorded_queries(ids[0])
        outcomes = await replay_one_and_discard_one(postroom, ids)

    assert actions
    assert [action for action in actions if not action.startswith(("Get", "List"))] == []
    assert [outcome.unknown for outcome in outcomes] == [1, 1]


@pytest.mark.soak
@pytest.mark.parametrize("server", needed(servers.kafka_servers(), "Kafka"))
async def test_kafka_gets_no_topic(server, tmp_path):
    from confluent_kafka.admin import AdminClient  # noqa: PLC0415

    kafka.wait(server.url)
    sandbox, topic = kafka.sandbox(server.url), f"bill-{uuid4().hex[:10]}"
    url = f"{sandbox.url}?group_prefix={sandbox.prefix}&declare=true"
    async with opened(tmp_path, url, topic) as (postroom, consumer):
        await run_all_queries(postroom, consumer, "none")

    admin = AdminClient({"bootstrap.servers": sandbox.servers})
    names = admin.list_topics(timeout=30).topics
    assert not [one for one in names if topic in one or one.startswith(sandbox.prefix)]


async def test_the_outcome_follows_a_replayed_dead_letter_to_the_inbox(system):
    handled, _ = [await system.dead_letter() for _ in range(2)]
    operations = Operations(system.postroom, passive=True)
    token = (await operations.preview("replay")).token
    assert await operations.outcome(token) == Outcome(dead=2)

    await operations.apply(token, actor=ACTOR)
    assert await operations.outcome(token) == Outcome(pending=2)
    async with system.postroom.broker.subscribe(["bill"], group=GROUP, prefetch=1) as deliveries:
        write(system, system.postroom.store.mark(GROUP, handled))
        await (await anext(deliveries)).ack()
        await (await anext(deliveries)).retry(timedelta(hours=1), "later")

    assert await operations.outcome(token) == Outcome(waiting=1, finished=1)
    steps = (await operations.timeline(handled)).steps
    assert f"replayed by {ACTOR}" in [one.text for one in steps]


@pytest.mark.soak
@pytest.mark.parametrize("server", RABBITMQ)
async def test_a_rabbitmq_replay_without_the_lock_warns_in_its_result(server, tmp_path):
    with rabbitmq.sandbox(server.url) as sandbox:
        async with opened(tmp_path, f"{sandbox.url}?declare=true", "bill") as (postroom, _):
            await reject(postroom.broker, "bill", 2)
        with rabbit.restricted(sandbox, read=".*", write="amq.default") as url:
            async with opened(tmp_path, url, "bill") as (postroom, _):
                change = Operations(postroom).replay_dead(Selection(consumer=GROUP), limit=1)
                result = await change.apply(actor=ACTOR)
            (tmp_path / "postroom.toml").write_text(
                f'store = "sqlite:///shop.db"\nbroker = "{url}"'
            )
            arguments = ["dead", "replay", "--from", GROUP, "--yes", "--json"]
            command = await asyncio.to_thread(
                subprocess.run,
                [sys.executable, "-m", "postroom", *arguments],
                cwd=tmp_path,
                capture_output=True,
                text=True,
                check=False,
            )

    assert "replay_unlocked" in [warning.code for warning in result.warnings]
    assert "warning: replaying without a lock" in command.stderr
    assert json.loads(command.stdout)["count"] == 1
