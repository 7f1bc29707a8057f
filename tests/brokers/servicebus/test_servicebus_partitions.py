"""The option `partitions` on the Service Bus stand-in."""

from datetime import timedelta

import pytest

from postroom.broker import Move
from postroom.brokers.servicebus import layouts
from postroom.drivers import open_broker
from postroom.errors import BrokerUnavailable, RefusedForNow, SettingsError
from postroom.lab.servers.proxy import Proxy
from postroom.testing.conformance.broker_stage import drain, receive
from tests.support.servicebus import TIMEOUT, publish

soak = pytest.mark.soak
RELAYED = {"postroom-seq": "1"}
KEY = "123456789"  # its CRC-32 is 0xCBF43926, so its lane is 38


async def client(bus, partitions, policy="root", **options):
    options = {"management": bus.management, **options}
    return await bus.broker(policy, partitions=partitions, **options)


async def applied(bus, partitions, groups=("billing",), **options):
    broker = await client(bus, partitions, **options)
    await broker.apply_topology({group: [bus.topic] for group in groups})
    return broker


def subscribe(bus, broker, prefetch=10):
    return broker.subscribe([bus.topic], group="billing", prefetch=prefetch)


def sessions(bus):
    return [message.session_id for message in bus.held()]


@pytest.mark.parametrize("query", ["partitions=0", "partitions=65", "partitions=2&sessions=false"])
def test_invalid_options_are_refused(query):
    with pytest.raises(SettingsError, match=r"partitions (must be from|are sessions)"):
        open_broker(f"servicebus://policy:key@localhost?emulator=true&{query}")


async def test_a_retry_delays_only_its_key(bus):
    broker = await applied(bus, 1)
    blocked = [bus.message(f"a{number}", "a") for number in range(5)]
    others = [bus.message("b", "b"), bus.message("long", "é" * 300)]
    await publish(broker, *blocked, *others)
    assert set(sessions(bus)) == {"postroom-partition-0"}

    async with subscribe(bus, broker, prefetch=2) as deliveries:
        await (await receive(deliveries)).retry(timedelta(hours=1), "not yet")

        assert [(await receive(deliveries)).message for _ in others] == others


@pytest.mark.parametrize("option", [None, pytest.param(3, marks=soak)])
async def test_a_relay_uses_the_number_of_the_entity(bus, option):
    await applied(bus, 16)

    await publish(await client(bus, option), bus.message("a", KEY), bus.message("keyless"))

    assert sessions(bus) == ["postroom-partition-6", "postroom-unkeyed-0"]


@soak
async def test_a_running_relay_follows_a_move_but_not_its_own_option(bus, monkeypatch):
    monkeypatch.setattr(layouts, "_MAX_AGE", 0)
    bus.create()
    relay = await client(bus, 16, declare=True)
    async with subscribe(bus, relay) as deliveries:
        await publish(relay, bus.message("a", KEY))
        assert sessions(bus) == [KEY]
        await drain(deliveries, 1)
    problems = await relay.check_subscription("billing", [bus.topic], repair=False)
    assert any("the URL has partitions=16" in problem.problem for problem in problems)

    await applied(bus, 16)
    await publish(relay, bus.message("b", KEY))

    assert sessions(bus) == ["postroom-partition-6"]


@soak
async def test_a_relay_with_the_option_sends_nothing_without_the_number(bus):
    await applied(bus, 16)
    relay = await client(bus, 16, "send")

    [error] = await relay.publish([bus.message("a", KEY)], timeout=TIMEOUT)

    assert (type(error), "Manage" in error.reason, bus.held()) == (BrokerUnavailable, True, [])


@soak
async def test_a_relay_without_the_management_api_waits_unless_it_only_sends(bus):
    await applied(bus, 16)
    with Proxy("127.0.0.1", bus.management) as proxy:
        proxy.slow(5)
        relay = await client(bus, None, management=proxy.port)
        [error] = await relay.publish([bus.message("a", KEY)], timeout=timedelta(seconds=3))
        assert (type(error), bus.held()) == (BrokerUnavailable, [])

        sender = await client(bus, None, management=proxy.port, send_only=True)
        await publish(sender, bus.message("a", KEY))

    assert "send_only=true" in error.reason
    assert sessions(bus) == [KEY]


async def test_a_topic_without_a_subscription_gets_no_message(bus):
    bus.admin.create_topic(bus.topic)
    relay, message = await client(bus, None), bus.message("a")

    [error] = await relay.publish([message], timeout=TIMEOUT)
    bus.admin.create_subscription(bus.topic, "billing")
    await publish(relay, message)

    assert (type(error), error.no_subscribers) == (RefusedForNow, True)
    counts = bus.admin.get_subscription_runtime_properties(bus.topic, "billing")
    assert counts.active_message_count == 1


@soak
@pytest.mark.parametrize(("policy", "warnings"), [("send", 1), ("root", 0)])
async def test_a_consumer_warns_of_messages_outside_their_partition(bus, caplog, policy, warnings):
    broker = await applied(bus, 16)
    messages = [bus.message(name, KEY, headers=RELAYED) for name in "ab"]
    await publish(await client(bus, None, policy), *messages)

    async with subscribe(bus, broker) as deliveries:
        assert await drain(deliveries, 2) == ["a", "b"]

    assert caplog.text.count("was not sent with partitions=16") == warnings


@soak
@pytest.mark.parametrize(
    ("before", "after", "is_queue", "headers", "session"),
    [
        (None, 16, False, RELAYED, "postroom-partition-6"),
        (16, 4, True, RELAYED, "postroom-partition-2"),
        (16, None, False, RELAYED, KEY),
        pytest.param(None, 16, False, {}, KEY, id="foreign"),
    ],
)
async def test_a_move_waits_for_unfinished_messages_and_a_replay_follows_it(
    bus, before, after, is_queue, headers, session
):
    queues, groups = [bus.topic] * is_queue, {"billing": [bus.topic]}
    bus.path = bus.topic if is_queue else bus.path
    old, new = await applied(bus, before, queues=queues), await client(bus, after, queues=queues)
    message = bus.message("a", KEY, headers=headers)
    await publish(old, message)
    async with subscribe(bus, old) as deliveries:
        delivery = await receive(deliveries)
        with pytest.raises(SettingsError, match="1 unfinished message"):
            await new.apply_topology(groups)
        await delivery.reject("broken")
    assert await new.moves(groups) == [Move("billing", before, after)]

    await new.apply_topology(groups)
    assert [letter.message for letter in await old.dead_letters("billing")] == [message]
    assert await old.replay_dead("billing") == 1

    assert (sessions(bus), await new.moves(groups)) == ([session], [])
    async with subscribe(bus, new) as deliveries:
        assert (await receive(deliveries)).message == message


async def test_a_move_needs_all_groups_with_sessions_and_keeps_other_metadata(bus):
    bus.create(topic={"user_metadata": "team shop"})

    with pytest.raises(SettingsError, match="without billing"):
        await applied(bus, 4, ["shipping"])
    await applied(bus, 4)
    await applied(bus, None, ["audit"], sessions=False)
    assert bus.admin.get_topic(bus.topic).user_metadata == "postroom-partitions=4 team shop"
    await applied(bus, None)

    assert bus.admin.get_topic(bus.topic).user_metadata == "team shop"


@soak
async def test_the_first_window_of_a_partition_may_have_crashed_an_earlier_process(bus):
    await publish(await applied(bus, 1), *(bus.message(name, name) for name in "abcde"))
    redelivered = []

    async with subscribe(bus, await client(bus, 1), prefetch=3) as deliveries:
        for _ in range(5):
            delivery = await receive(deliveries)
            redelivered.append(delivery.redelivered)
            await delivery.ack()

    assert redelivered == [True, True, True, False, False]
