"""Topology, dead letters and checks of the Service Bus driver, on the stand-in."""

import asyncio
import logging
import subprocess
import sys
import time
from contextlib import nullcontext
from dataclasses import replace
from datetime import timedelta
from urllib.parse import quote_plus
from uuid import uuid4

import pytest
from azure.core.credentials import AccessToken
from azure.servicebus import ServiceBusMessage, ServiceBusSubQueue
from azure.servicebus._pyamqp.utils import generate_sas_token
from azure.servicebus.amqp import AmqpAnnotatedMessage
from azure.servicebus.management import FalseRuleFilter, SqlRuleFilter

from postroom import Consumer, Postroom, Settings
from postroom.brokers.servicebus import dead_letters, diagnostics
from postroom.brokers.servicebus.management import Management
from postroom.brokers.servicebus.names import Source
from postroom.brokers.servicebus.topology import Mark, rule_for
from postroom.checks import broker as broker_checks
from postroom.drivers import open_broker
from postroom.errors import (
    BrokerUnavailable,
    InvalidOperation,
    ListingUnavailable,
    SettingsError,
)
from postroom.lab.servers.servicebus import BEARER_TOKEN, ServiceBusServer, installed
from postroom.lab.servers.servicebus.access import POLICIES
from postroom.message import Limits
from postroom.operations import Operations, Selection
from postroom.operations.status.reader import StatusReader
from postroom.settings import Retention
from tests.support.servers import missing
from tests.support.servicebus import bus_on, publish
from tests.support.waiting import until

pytestmark = pytest.mark.server
soak = pytest.mark.soak
SECOND, DAY = timedelta(seconds=1), timedelta(days=1)


def started(tier):
    if not installed():
        missing("Qpid Proton")
    server = ServiceBusServer(tier)
    server.start()
    return server


@pytest.fixture(scope="module")
def server():
    """A namespace of this module's own, because listings cover all of it."""
    server = started("Standard")
    yield server
    server.remove()


@pytest.fixture
async def bus(server):
    async with bus_on(server.url) as bus:
        yield bus
    async with bus_on(server.url) as bus:
        for topic in list(bus.admin.list_topics()):
            bus.admin.delete_topic(topic.name)
        for queue in list(bus.admin.list_queues()):
            bus.admin.delete_queue(queue.name)


async def manager(bus, **options):
    return await bus.broker(url=bus.url, **options)


def rules(bus, group="billing"):
    return {one.name: one.filter.sql_expression for one in bus.admin.list_rules(bus.topic, group)}


async def reject(broker, *messages, count=None, topics=None):
    await publish(broker, *messages)
    topics = topics or list({one.topic for one in messages})
    async with broker.subscribe(topics, group="billing", prefetch=50) as deliveries:
        for _ in range(count or len(messages)):
            await (await anext(deliveries)).reject("poison")


def replayed(bus):
    return [one.properties["postroom-id"] for one in bus.held()]


def dead(bus):
    return bus.control.messages(f"{bus.path}/$deadletterqueue")


async def problems(broker, *topics):
    found = await broker.check_subscription("billing", topics, repair=False)
    return [*found, *await broker.diagnose()]


def billing(postroom, topic):
    consumer = Consumer("billing", begin=nullcontext, store=postroom.store)
    consumer.on("shop.order-placed", topic=topic)(lambda _message, _context: None)
    return consumer


def requests_of(monkeypatch):
    """Record the management requests that are really sent."""
    sent, send = [], Management._send

    def recording(self, action, *arguments):
        sent.append(action)
        return send(self, action, *arguments)

    monkeypatch.setattr(Management, "_send", recording)
    return sent


# Topology


async def test_several_processes_create_a_topology_without_findings(bus, caplog):
    caplog.set_level(logging.INFO)
    topic, queue = bus.topic.upper(), f"{bus.topic}-queue"
    groups = {"billing": [topic, queue], "shipping": [topic]}
    options = {"queues": [queue], "lock_duration": 5 * SECOND, "time_to_live": DAY}
    brokers = [await manager(bus, **options) for _ in range(3)]

    await asyncio.gather(*(one.apply_topology(groups) for one in brokers))

    assert not [one for one in caplog.records if "http" in one.name or "management" in one.name]
    made, subscription = bus.admin.get_topic(topic), bus.admin.get_subscription(topic, "billing")
    assert (made.requires_duplicate_detection, made.default_message_time_to_live) == (True, DAY)
    for one in (subscription, bus.admin.get_queue(queue)):
        assert one.requires_session
        assert one.dead_lettering_on_message_expiration
        assert (one.lock_duration, one.max_delivery_count) == (5 * SECOND, 1000)
    assert rules(bus) == {"postroom-group": rule_for("billing")}
    stranger = await manager(bus, **options)
    listed = [(one.group, one.topic) for one in await stranger.queues()]
    assert listed == [("billing", topic), ("billing", queue), ("shipping", topic)]
    assert await problems(stranger, topic, queue) == []
    kinds = [one.kind for one in stranger.topology(groups)]
    assert kinds == ["topic", "subscription", "rule", "subscription", "rule", "queue"]


async def test_only_rules_that_postroom_left_unfinished_are_changed(bus):
    bus.create()
    for group in ("crashed", "edited"):
        mark = str(Mark(bus.topic, group))
        bus.admin.create_subscription(bus.topic, group, requires_session=True, user_metadata=mark)
    bus.admin.create_rule(bus.topic, "edited", "own", filter=SqlRuleFilter("a = 1"))
    groups = dict.fromkeys(["billing", "crashed", "edited"], (bus.topic,))

    await (await manager(bus)).apply_topology(groups)

    assert list(rules(bus)) == ["$Default"]
    assert list(rules(bus, "crashed")) == ["postroom-group"]
    assert list(rules(bus, "edited")) == ["$Default", "own"]


@pytest.mark.parametrize(
    ("options", "error"),
    [
        ({"sessions": False}, "requires sessions: remove the option"),
        ({"queues": ["TOPIC"]}, "is a topic, but the option queues lists it"),
        ({"lock_duration": 5 * SECOND}, "lock_duration is 5s, but the existing .* has 1m"),
        ({"duplicate_window": DAY}, "duplicate_window is 1d, but the existing .* has none"),
    ],
)
async def test_a_contradiction_is_refused_before_anything_is_created(bus, options, error):
    bus.create()
    broker = await manager(
        bus, **options | ({"queues": [bus.topic]} if "queues" in options else {})
    )

    with pytest.raises(SettingsError, match=error):
        await broker.apply_topology({"billing": ["another", bus.topic]})

    assert [one.name for one in bus.admin.list_topics()] == [bus.topic]


async def test_invalid_plans_and_options_are_refused(bus):
    broker = await manager(bus, queues=["jobs"])

    with pytest.raises(ValueError, match="a and b would compete"):
        broker.topology({"a": ["jobs"], "b": ["JOBS"]})
    with pytest.raises(SettingsError, match="would share one subscription"):
        await broker.apply_topology({"a": ["orders"], "A": ["orders"]})
    for option in ("lock_duration=6m", "duplicate_window=8d", "time_to_live=500ms"):
        with pytest.raises(SettingsError, match="must be from 1 s"):
            open_broker(f"{bus.url}&{option}")


async def test_a_new_topic_is_added_only_to_a_group_that_postroom_created(bus):
    broker = await manager(bus)
    await broker.apply_topology({"own": [bus.topic]})
    bus.admin.create_subscription(bus.topic, "foreign", requires_session=True)

    for group in ("own", "foreign", "absent"):
        assert not await broker.check_subscription(group, [bus.topic, "new"], repair=True)

    assert [one.name for one in bus.admin.list_subscriptions("new")] == ["own"]


@soak
async def test_declare_creates_for_a_consumer_but_not_for_a_publisher(bus):
    broker = await manager(bus, declare=True)

    [refused] = await (await manager(bus, declare=True)).publish(
        [bus.message("a")], timeout=20 * SECOND
    )
    async with broker.subscribe([bus.topic], group="billing", prefetch=1) as deliveries:
        await publish(broker, bus.message("b"))

        assert (await anext(deliveries)).message.id == "b"
    assert refused.no_subscribers


@soak
async def test_tier_basic_has_only_plain_queues():
    server = started("Basic")
    try:
        async with bus_on(server.url) as bus:
            usual = await manager(bus)
            plain = await manager(bus, queues=["jobs"], sessions=False)

            with pytest.raises(SettingsError, match=r"no topics or sessions.*queues=jobs"):
                await usual.apply_topology({"billing": ["jobs"]})
            assert ["tier Basic" in one.problem for one in await problems(usual, "jobs")] == [True]
            await plain.apply_topology({"billing": ["jobs"]})
            assert await problems(plain, "jobs") == []
            await reject(plain, bus.message("a", topic="jobs"))
            assert await plain.replay_dead("billing") == 1
            assert [(one.ready, one.dead) for one in await plain.queues()] == [(1, 0)]
    finally:
        server.remove()


# Access


async def test_a_token_credential_and_a_signature_can_manage(bus, server):
    class Credential:
        def get_token(self, *_scopes):
            return AccessToken(BEARER_TOKEN, int(time.time()) + 3600)

    root, host = POLICIES["root"], f"127.0.0.1:{server.port}"
    url = f"servicebus://{host}?emulator=true&management={server.management_port}"
    signature = generate_sas_token(f"sb://{host}/", root.name, root.key, int(time.time()) + 3600)
    with_token = await bus.broker(url=url, credential=Credential())
    with_signature = await bus.broker(url=f"{url}&signature={quote_plus(signature)}")

    await with_token.apply_topology({"billing": [bus.topic]})

    assert [one.group for one in await with_signature.queues()] == ["billing"]


async def test_a_denied_request_is_not_repeated(bus, server, monkeypatch):
    broker = await bus.broker("listen", management=server.management_port)
    sent = requests_of(monkeypatch)

    for _ in range(3):
        assert not await broker.check_subscription("billing", [bus.topic], repair=True)
        assert await broker.kept_for([bus.topic]) is None
        with pytest.raises(ListingUnavailable, match="needs the right Manage") as denied:
            await broker.queues()

    assert len(sent) == len(set(sent)) == 3
    assert POLICIES["listen"].key not in str(denied.value)
    with pytest.raises(BrokerUnavailable, match="needs the right Manage"):
        await broker.apply_topology({"billing": [bus.topic]})


@pytest.mark.parametrize("setup", ["send", pytest.param("no port", marks=soak)])
async def test_status_and_doctor_only_note_that_they_cannot_list(bus, server, setup):
    url = bus.connection_string("send") + f";management={server.management_port}"
    settings = Settings(store="memory:", broker=url if setup == "send" else bus.connection_string())

    async with Postroom(settings, observers=()) as postroom:
        consumer = billing(postroom, bus.topic)
        operations = Operations(postroom)
        status, report = await operations.status(consumer), await operations.checks(consumer)
        (monitored,) = (await StatusReader(postroom, [consumer], monitoring=True).read()).brokers
        letters = await operations.dead_letters(Selection(consumer="billing"))

    assert (status.health, status.brokers[0].reachable) == ("healthy", True)
    assert [(one.code, one.level) for one in status.warnings] == [("broker_not_listed", "note")]
    assert (monitored.reachable, monitored.error) == (True, None)
    assert list(letters.unsearched) == ["servicebus"]
    assert (list(report.findings), len(report.notes)) == ([], 1)
    assert ("Manage" if setup == "send" else "management=PORT") in report.notes[0].problem


@soak
async def test_an_unresponsive_management_api_does_not_stop_a_consumer(bus, monkeypatch):
    monkeypatch.setattr(diagnostics, "_QUICK", 0.1)
    async with await asyncio.start_server(
        lambda _, writer: bus.stack.callback(writer.close), "127.0.0.1", 0
    ) as silent:
        port = silent.sockets[0].getsockname()[1]
        broker = await bus.broker(management=port, connect_timeout=SECOND / 2)

        assert await broker.check_subscription("billing", [bus.topic], repair=True) == []
        with pytest.raises(BrokerUnavailable, match=f"did not answer in time.*management={port}"):
            await broker.queues()
        await bus.stack.aclose()


@soak
def test_the_driver_loads_without_aiohttp():
    program = "import sys, postroom.brokers.servicebus; sys.exit('aiohttp' in sys.modules)"

    assert subprocess.run([sys.executable, "-c", program], check=False).returncode == 0


# Listing


async def test_others_entities_are_left_alone(bus, monkeypatch):
    bus.create()
    bus.admin.create_topic("empty")
    bus.admin.create_queue("jobs", requires_session=True)
    broker = await manager(bus)
    assert (await broker.queues(), await broker.diagnose()) == ([], [])
    sent = requests_of(monkeypatch)
    await broker.queues()
    assert sent == ["reading the list of topics"]

    broker.know(["billing"])

    assert [(one.group, one.topic) for one in await broker.queues()] == [("billing", bus.topic)]
    with pytest.raises(InvalidOperation, match="may belong to another application"):
        await broker.drop_group("billing")
    assert await broker.drop_group("billing", [bus.topic]) == 0
    assert list(bus.admin.list_subscriptions(bus.topic)) == []


async def test_a_foreign_queue_is_listed_under_the_named_consumer(bus):
    bus.admin.create_queue("jobs", requires_session=True, max_delivery_count=1000)
    settings = Settings(store="memory:", broker=f"{bus.url}&queues=jobs")

    async with Postroom(settings, observers=()) as postroom:
        unnamed = await postroom.brokers["default"].queues()
        await postroom.prepare(billing(postroom, "jobs"))
        named = await postroom.brokers["default"].queues()

    assert [one.group for one in (*unnamed, *named)] == ["jobs", "billing"]


async def test_letters_are_counted_and_replayed(bus):
    bus.create()
    broker = await manager(bus)
    broker.know(["billing"])
    async with (await bus.sdk()).get_topic_sender(bus.topic) as sender:
        await sender.send_messages([ServiceBusMessage(b"{}", message_id=name) for name in "ab"])

    assert [one.dead for one in await broker.queues()] == [2]
    assert await broker.replay_dead("billing", limit=1) == 1
    assert (replayed(bus), [one.message_id for one in dead(bus)]) == (["a"], ["b"])


# Checks


@pytest.mark.parametrize(
    ("topic", "subscription", "expected", "advisory"),
    [
        ({}, {"requires_session": False}, "does not use sessions", False),
        ({}, {"status": "ReceiveDisabled"}, "has the status ReceiveDisabled", False),
        ({"status": "SendDisabled"}, {}, "has the status SendDisabled", False),
        ({}, {"auto_delete_on_idle": DAY}, "is deleted with its messages after 1d", False),
        ({"auto_delete_on_idle": DAY}, {}, "is deleted with its messages after 1d", False),
        ({"default_message_time_to_live": DAY}, {}, "silently deletes a message", False),
        ({}, {"max_delivery_count": 10}, "after 10 deliveries", True),
        ({}, {"lock_duration": 5 * SECOND}, "locks for only 5s", True),
        ({"support_ordering": False}, {}, "out of order", True),
    ],
)
async def test_a_risky_setting_is_reported_once(bus, topic, subscription, expected, advisory):
    bus.create(topic=topic, **{"max_delivery_count": 1000, **subscription})

    [found] = await problems(await manager(bus), bus.topic)

    assert expected in found.problem
    assert found.advisory == advisory


async def test_forwarding_is_reported(bus):
    """The stand-in does not forward, so the settings are changed after they were read."""
    bus.create()
    settings = bus.admin.get_subscription(bus.topic, "billing")
    settings.forward_to, settings.forward_dead_lettered_messages_to = "a", "b"

    found = diagnostics._losses(
        Source(bus.topic, "billing", is_queue=False), settings, timedelta.max
    )

    assert [("forwards" in one.problem, one.advisory) for one in found] == [
        (True, False),
        (True, True),
    ]


async def test_filters_are_reported(bus):
    broker = await manager(bus)
    await broker.apply_topology({"billing": [bus.topic]})
    seen = []

    async def check():
        seen.extend(one.problem for one in await problems(broker, bus.topic))

    bus.admin.delete_rule(bus.topic, "billing", "postroom-group")
    await check()
    bus.admin.create_rule(bus.topic, "billing", "none", filter=FalseRuleFilter())
    await check()
    bus.admin.create_rule(bus.topic, "billing", "some", filter=SqlRuleFilter("a = 1"))
    bus.admin.create_subscription(bus.topic, "audit")
    await check()

    expected = ["no rule", "only false filters", "may drop", "also receives the replayed"]
    assert all(part in text for part, text in zip(expected, seen, strict=True))


async def test_missing_and_mixed_up_entities_are_reported(bus):
    bus.admin.create_topic("lonely")
    bus.admin.create_queue("jobs")
    broker = await manager(bus)
    broker.know_topics(["lonely", "absent"], group=None)

    assert [one.problem for one in await problems(broker, "jobs", "orders")] == [
        "jobs is a queue, but the option queues does not list it",
        "there is no subscription billing of topic orders",
        "there is no topic absent, so messages for it wait in the outbox",
        "topic lonely has no subscriptions, so it confirms and drops every message",
    ]


async def test_limits_are_compared_with_the_settings(bus):
    bus.create(topic={"default_message_time_to_live": 60 * DAY})
    bus.create("-unlimited")
    broker = await manager(bus)

    size = await broker_checks.server_size_limit("default", broker, Limits())
    age = await broker_checks.broker_retention("default", broker, [bus.topic], Retention())

    assert "max_payload_bytes = 225280" in size.fix
    assert not await broker_checks.server_size_limit(
        "default", broker, Limits(max_payload_bytes=225280)
    )
    assert "time to live of 60d" in age.problem
    assert await broker.kept_for([f"{bus.topic}-unlimited"]) is None


@soak
async def test_a_nearly_full_topic_is_reported(bus):
    bus.create(topic={"max_size_in_megabytes": 1}, max_delivery_count=1000)
    broker = await manager(bus)
    await publish(broker, *(bus.message(str(n), payload=bytes(225_280)) for n in range(4)))

    [found] = await problems(broker, bus.topic)

    assert "uses 86% of its 1 MB" in found.problem


# Dead letters


@pytest.fixture
async def broker(bus):
    broker = await manager(bus)
    await broker.apply_topology({"billing": [bus.topic], "shipping": [bus.topic]})
    return broker


@soak
async def test_chosen_letters_are_replayed_to_their_group_only(bus, broker):
    await reject(broker, *(bus.message(str(n), "k") for n in range(120)))
    letters = await broker.dead_letters("billing", limit=1000)

    assert await broker.discard_dead("billing", [letters[3].position, 17]) == 1
    assert await broker.replay_dead("billing", [letters[n].position for n in (110, 5)]) == 2

    assert replayed(bus) == ["5", "110"]
    assert len(bus.control.messages(f"{bus.topic}/subscriptions/shipping")) == 120
    assert not any(one.locked for one in dead(bus))
    left = [one for one in letters if one.message.id not in {"3", "5", "110"}]
    assert await broker.dead_letters("billing", limit=1000) == left
    assert await broker.drop_group("billing") == 119


@soak
async def test_a_letter_that_dies_again_is_replayed_again_and_unchanged(bus, broker):
    message = bus.message("i" * 200, "k" * 200, headers={"tenant": "ä"}, version=2**40)
    await reject(broker, message)

    for _ in range(2):
        assert await broker.replay_dead("billing") == 1
        await reject(broker, count=1, topics=[bus.topic])

    assert [one.message for one in await broker.dead_letters()] == [message]


@soak
async def test_positions_differ_between_topics(bus, broker):
    other = f"{bus.topic}-2"
    await broker.apply_topology({"billing": [other]})
    await reject(broker, bus.message("a"))
    await reject(broker, bus.message("b", topic=other))
    narrow = await manager(bus)
    narrow.know_topics([other], group="billing")

    first, second = await broker.dead_letters("billing")

    assert (first.message.id, second.message.id) == ("a", "b")
    assert await narrow.dead_letters("billing") == [second]
    assert first.position != second.position <= 2**53
    assert await broker.discard_dead("billing", limit=1) == 1
    assert await (await manager(bus)).dead_letters("billing") == [second]


@soak
async def test_foreign_letters_keep_their_content(bus, broker):
    typed = {"text": "ä", "count": 7, "ratio": 0.5, "flag": True, "guid": uuid4()}
    raw = {"long": {"TYPE": "LONG", "VALUE": 2**40}, "binary": bytearray(b"\xff")}
    async with (await bus.sdk()).get_topic_sender(bus.topic) as sender:
        # Without a session id, they go straight to the dead-letter queue.
        await sender.send_messages(
            [
                ServiceBusMessage(
                    b"{}",
                    message_id="a",
                    subject="Placed",
                    correlation_id="c",
                    application_properties=typed | raw,
                ),
                AmqpAnnotatedMessage(
                    value_body={"n": ["x", 1]}, properties={"message_id": uuid4()}
                ),
                AmqpAnnotatedMessage(sequence_body=[["x", 1]], properties={"subject": "NoId"}),
            ]
        )
    before = dead(bus)[0].properties
    letters = await broker.dead_letters("billing")

    assert await broker.replay_dead("billing") == 3

    del before["DeadLetterReason"], before["DeadLetterErrorDescription"]
    assert bus.held()[0].properties == before | {"postroom-id": "a", "postroom-group": "billing"}
    async with broker.subscribe([bus.topic], group="billing", prefetch=5) as deliveries:
        for letter in letters:
            delivery = await anext(deliveries)
            assert delivery.message == replace(letter.message, key=None)
            await delivery.ack()


@soak
async def test_two_operators_replay_each_letter_once_and_in_order(bus, broker):
    await reject(broker, *(bus.message(str(n), "k") for n in range(200)))
    other = await manager(bus)

    counts = await asyncio.gather(broker.replay_dead("billing"), other.replay_dead("billing"))

    assert sum(counts) == 200
    assert replayed(bus) == [str(n) for n in range(200)]


@soak
@pytest.mark.parametrize("fault", ["expire_locks", "crash"])
async def test_a_fault_after_the_send_neither_loses_nor_repeats(bus, broker, monkeypatch, fault):
    await reject(broker, *(bus.message(name, "k") for name in "abc"))
    complete = dead_letters._Queue.complete

    async def failing(self, raw):
        monkeypatch.undo()
        if fault == "crash":
            raise BrokerUnavailable("crash")
        bus.control.expire_locks(bus.topic)
        return await complete(self, raw)

    monkeypatch.setattr(dead_letters._Queue, "complete", failing)
    if fault == "crash":
        with pytest.raises(BrokerUnavailable, match="crash"):
            await broker.replay_dead("billing")
        bus.control.expire_locks(bus.topic)

    assert await broker.replay_dead("billing") == 3
    assert (replayed(bus), dead(bus)) == (["a", "b", "c"], [])


@soak
async def test_a_replay_waits_out_throttling(bus, broker):
    await reject(broker, *(bus.message(str(n), "k") for n in range(60)))
    bus.control.throttle(bus.topic, 0)

    replay = asyncio.create_task(broker.replay_dead("billing"))
    await until(lambda: bus.counters().throttled)
    bus.control.throttle(bus.topic, 70)

    assert await replay == 60
    bus.control.throttle(bus.topic, None)
    assert replayed(bus) == [str(n) for n in range(60)]


@soak
async def test_a_letter_that_another_receiver_holds_stops_the_replay(bus, broker):
    await reject(broker, bus.message("a", "k"), bus.message("b", "k"))
    impatient = await manager(bus, connect_timeout=2 * SECOND)
    holder = (await bus.sdk()).get_subscription_receiver(
        bus.topic, "billing", sub_queue=ServiceBusSubQueue.DEAD_LETTER
    )
    async with holder:
        await holder.receive_messages(1, 10)

        with pytest.raises(BrokerUnavailable, match=r"2 dead letters .* could not be locked"):
            await impatient.replay_dead("billing")

    assert (replayed(bus), len(dead(bus))) == ([], 2)


@soak
async def test_a_copy_that_is_too_large_stays_dead(bus, broker, caplog):
    large = bus.message("large", "k", payload=bytes(262_000))
    await reject(broker, large, bus.message("later", "k"), bus.message("other", "j"))

    assert await broker.replay_dead("billing") == 1
    with pytest.raises(InvalidOperation, match=r"stays dead.*too large"):
        await broker.replay_dead("billing")

    assert "stays dead" in caplog.text
    assert (replayed(bus), [one.locked for one in dead(bus)]) == (["other"], [False, False])


@soak
async def test_nothing_is_replayed_into_a_subscription_that_would_drop_it(bus, broker):
    await reject(broker, bus.message("a"))
    bus.admin.delete_rule(bus.topic, "billing", "postroom-group")

    with pytest.raises(BrokerUnavailable, match=r"nothing was replayed.*no rule"):
        await broker.replay_dead("billing")

    assert len(dead(bus)) == 1
