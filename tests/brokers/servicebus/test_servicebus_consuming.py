"""Consuming from the Service Bus stand-in: locks, sessions, outages and foreign messages."""

import asyncio
import sqlite3
from contextlib import closing, suppress
from datetime import timedelta
from uuid import uuid4

import pytest
from azure.servicebus import ServiceBusMessage

from postroom.brokers.servicebus import receiver, redelivery
from postroom.brokers.servicebus.names import subscription_of
from postroom.connections import sqlite3_transactions
from postroom.consumer import Consumer
from postroom.errors import BrokerUnavailable, DeliveryLost, SettingsError, TopologyMissing
from postroom.lab.servers.proxy import Proxy
from postroom.stores.sqlite import SqliteStore
from postroom.testing.conformance.broker_stage import drain, receive
from tests.support.servicebus import publish
from tests.support.waiting import until

soak = pytest.mark.soak
BOTH = pytest.mark.parametrize("sessions", [True, pytest.param(False, marks=soak)])
SOAK_BOTH = pytest.mark.parametrize("sessions", [True, False])
LOCK = timedelta(seconds=2)


def subscribe(bus, broker, prefetch=10):
    return broker.subscribe([bus.topic], group="billing", prefetch=prefetch)


async def prepared(bus, *messages, sessions=True, lock=None, **options):
    bus.create(requires_session=sessions, lock_duration=lock)
    broker = await bus.broker("listen", sessions=sessions, **options)
    await publish(await bus.broker("send"), *messages)
    return broker


@soak
@SOAK_BOTH
async def test_locks_are_renewed_during_a_long_handler_and_a_retry_delay(bus, sessions):
    messages = bus.message("slow"), bus.message("retried")
    broker = await prepared(bus, *messages, sessions=sessions, lock=LOCK)
    async with subscribe(bus, broker) as deliveries:
        slow, retried = await receive(deliveries), await receive(deliveries)

        await retried.retry(LOCK * 2.5, "not yet")
        await (await receive(deliveries)).ack()
        await slow.ack()

    assert (bus.held(), bus.counters().expired_locks) == ([], 0)


@BOTH
async def test_a_lost_lock_is_a_redelivery_and_the_subscription_goes_on(bus, sessions):
    broker = await prepared(bus, bus.message("a", "k"), sessions=sessions)
    async with subscribe(bus, broker) as deliveries:
        late = await receive(deliveries)

        assert bus.control.expire_locks(bus.topic) == 1
        with pytest.raises(DeliveryLost):
            await late.ack()
        again = await receive(deliveries)
        await again.ack()

    assert (again.message.id, again.redelivered, bus.held()) == ("a", True, [])


async def test_messages_that_are_given_back_keep_their_order_and_their_count(bus):
    names = ["a", "b", "c", "d"]
    broker = await prepared(bus, *(bus.message(name, "k") for name in names))
    async with subscribe(bus, broker) as deliveries:
        for _ in range(12):  # more than the default MaxDeliveryCount
            first, second = await receive(deliveries), await receive(deliveries)
            await first.release()
            waiting = asyncio.create_task(receive(deliveries))
            await asyncio.sleep(0)
            assert not waiting.done()  # nothing may overtake the second
            await second.release()
            await (await waiting).release()

        assert {one.delivery_count for one in bus.held()} == {0}
        assert await drain(deliveries, 4) == names


@soak
async def test_leaving_a_session_spends_no_delivery(bus):
    broker = await prepared(bus, bus.message("a", "k"))
    for again in (False, True, True):
        async with subscribe(bus, broker) as deliveries:
            delivery = await receive(deliveries)
            assert delivery.redelivered == again
            await delivery.release()

    assert [one.delivery_count for one in bus.held()] == [0]


@soak
async def test_prefetched_messages_keep_their_locks_while_the_window_is_full(bus):
    messages = [bus.message(str(number)) for number in range(9)]
    broker = await prepared(bus, *messages, sessions=False, lock=LOCK)
    async with subscribe(bus, broker, prefetch=3) as deliveries:
        out = [await receive(deliveries) for _ in range(3)]
        first = [one._locked.raw for one in out]
        end = first[0].locked_until_utc + LOCK
        await until(lambda: all(raw.locked_until_utc > end for raw in first))

        assert [one.locked for one in bus.held()] == [True] * 4 + [False] * 5
        assert bus.counters().expired_locks == 0


@soak
async def test_more_receivers_open_while_acknowledgements_wait_for_each_other(bus):
    messages = [bus.message(str(number)) for number in range(200)]
    with Proxy("127.0.0.1", bus.port) as proxy:
        broker = await prepared(bus, *messages, sessions=False, port=proxy.port)
        proxy.slow(0.02)
        async with subscribe(bus, broker, prefetch=32) as deliveries:
            async with asyncio.TaskGroup() as group:
                for _ in messages:
                    group.create_task((await receive(deliveries)).ack())

            assert (len(deliveries.receivers) > 1, bus.held()) == (True, [])
            await until(lambda: len(deliveries.receivers) == 1)
        await broker.close()


@soak
async def test_long_ids_and_keys_arrive_whole_and_distinct(bus):
    messages = [bus.message("i" * 254 + end, "k" * 1023 + end) for end in "ab"]
    bus.create(topic={"requires_duplicate_detection": True})
    broker = await bus.broker()
    await publish(broker, *messages)
    async with subscribe(bus, broker) as deliveries:
        arrived = [(await receive(deliveries)).message for _ in messages]

    assert sorted(arrived, key=lambda one: one.id) == messages
    assert len({one.session_id for one in bus.held()}) == 2


@soak
async def test_more_keys_than_sessions_are_all_handled_in_order(bus):
    messages = [bus.message(f"{n % 12:02}-{n // 12}", f"k{n % 12}") for n in range(36)]
    broker = await prepared(bus, *messages, max_sessions=4)
    names, most = [], 0
    async with subscribe(bus, broker) as deliveries:
        for _ in messages:
            names += await drain(deliveries, 1)
            most = max(most, len(bus.control.sessions(bus.path)))

    assert sorted(names, key=lambda name: name[:2]) == sorted(names)
    assert (len(set(names)), 1 < most <= 4) == (36, True)


@soak
async def test_a_busy_session_makes_room_for_another(bus, monkeypatch):
    monkeypatch.setattr(receiver, "_MAX_HOLD", 0.2)
    broker = await prepared(bus, bus.message("0", "busy"), max_sessions=1)
    sender = await bus.broker("send")
    async with subscribe(bus, broker) as deliveries:
        delivery = await receive(deliveries)
        await publish(sender, bus.message("other", "quiet"))
        async with asyncio.timeout(30):
            while delivery.message.key == "busy":
                await publish(sender, bus.message(uuid4().hex, "busy"))
                await delivery.ack()
                delivery = await receive(deliveries)


@soak
async def test_a_key_that_waits_for_a_retry_does_not_use_up_the_sessions(bus):
    broker = await prepared(bus, bus.message("a", "k"), bus.message("b", "l"), max_sessions=1)
    async with subscribe(bus, broker) as deliveries:
        await (await receive(deliveries)).retry(timedelta(hours=1), "not today")

        assert await drain(deliveries, 1) == ["b"]


@pytest.mark.parametrize(("key", "suspects"), [("k", 1), (None, 2)])
async def test_a_restarted_process_suspects_what_can_have_run(bus, monkeypatch, key, suspects):
    monkeypatch.setattr(redelivery, "_SUSPECT_AFTER", timedelta(hours=1))
    await prepared(bus, *(bus.message(name, key) for name in "abc"))

    redelivered = []
    async with subscribe(bus, await bus.broker(), prefetch=2) as deliveries:
        for _ in range(3):
            delivery = await receive(deliveries)
            redelivered.append(delivery.redelivered)
            await delivery.ack()

    assert redelivered == [True] * suspects + [False] * (3 - suspects)


@soak
async def test_an_old_first_message_of_a_session_may_have_crashed_a_process(bus, monkeypatch):
    monkeypatch.setattr(redelivery, "_SUSPECT_AFTER", timedelta(0))
    broker = await prepared(bus, bus.message("a", "k"), bus.message("b", "k"))
    async with subscribe(bus, broker) as deliveries:
        assert [(await receive(deliveries)).redelivered for _ in range(2)] == [True, False]


@soak
@SOAK_BOTH
async def test_a_throttled_acknowledgement_succeeds_later(bus, sessions):
    broker = await prepared(bus, bus.message("a", "k"), sessions=sessions)
    async with subscribe(bus, broker) as deliveries:
        delivery = await receive(deliveries)
        bus.control.throttle(bus.topic, 0)

        acknowledging = asyncio.create_task(delivery.ack())
        await until(lambda: bus.counters().throttled >= 2)
        bus.control.throttle(bus.topic, None)
        await acknowledging

    assert bus.held() == []


@soak
@SOAK_BOTH
async def test_a_receiver_that_throttling_detached_is_replaced(bus, sessions):
    messages = [bus.message(str(number), "k") for number in range(10)]
    broker = await prepared(bus, *messages, sessions=sessions, lock=LOCK)
    handled = set()
    async with subscribe(bus, broker, prefetch=1) as deliveries:
        handled.update(await drain(deliveries, 2))
        bus.control.throttle(bus.topic, 0)
        await until(lambda: bus.counters().throttled >= 2)
        bus.control.throttle(bus.topic, None)

        while len(handled) < len(messages):
            with suppress(DeliveryLost):
                handled.update(await drain(deliveries, 1))

    assert bus.held() == []


@soak
@SOAK_BOTH
@pytest.mark.parametrize("fault", ["reset", "silence"])
async def test_a_lost_connection_ends_the_subscription(bus, monkeypatch, sessions, fault):
    monkeypatch.setattr(receiver, "_HEARTBEAT", 0.5)
    with Proxy("127.0.0.1", bus.port) as proxy:
        options = {"port": proxy.port, "connect_timeout": timedelta(seconds=3), "lock": LOCK}
        broker = await prepared(bus, bus.message("a", "k"), sessions=sessions, **options)
        async with subscribe(bus, broker) as deliveries:
            late = await receive(deliveries)
            getattr(proxy, fault)()
            with pytest.raises(BrokerUnavailable):
                # A new connection may get the session before the SDK reports the old one's end.
                _ = [await receive(deliveries) for _ in range(2)]
            with pytest.raises((BrokerUnavailable, DeliveryLost)):
                await late.ack()
        proxy.restore()

        async with subscribe(bus, broker) as deliveries:
            assert await drain(deliveries, 1) == ["a"]
        await broker.close()


@soak
async def test_a_large_message_arrives_whole_over_a_slow_network(bus):
    message = bus.message("a", "k", payload=bytes(range(256)) * 800)
    with Proxy("127.0.0.1", bus.port) as proxy:
        proxy.throttle(100_000)
        broker = await prepared(bus, message, port=proxy.port)
        async with subscribe(bus, broker) as deliveries:
            assert (await receive(deliveries)).message == message
        await broker.close()


@soak
@pytest.mark.parametrize(
    ("fault", "error", "reason"),
    [
        ("queue", TopologyMissing, "no subscription billing.*--apply.*add the option queues="),
        ("topic", BrokerUnavailable, "is a topic: remove it from the option queues"),
        ("right", BrokerUnavailable, "grant the right Listen"),
        ("has sessions", BrokerUnavailable, "remove the option sessions=false"),
        ("lacks sessions", BrokerUnavailable, "add the option sessions=false"),
    ],
)
async def test_a_wrong_setup_names_its_fix(bus, fault, error, reason):
    if fault == "queue":
        bus.admin.create_queue(bus.topic)
    else:
        bus.create(requires_session=fault != "lacks sessions")
    policy = "send" if fault == "right" else "listen"
    broker = await bus.broker(
        policy, sessions=fault != "has sessions", queues=[bus.topic] if fault == "topic" else []
    )

    with pytest.raises(error, match=reason):
        async with subscribe(bus, broker) as deliveries:
            await receive(deliveries)
    with pytest.raises(error, match=reason):  # a paused consumer must not seem to resume
        async with subscribe(bus, broker):
            pass


async def test_an_invalid_topic_name_is_refused(bus):
    with pytest.raises(SettingsError, match="not a valid queue or topic name"):
        (await bus.broker()).subscribe(["no spaces"], group="billing", prefetch=1)


def test_a_group_that_is_no_subscription_name_gets_a_stable_one():
    assert subscription_of("Billing.v2") == "Billing.v2"
    assert subscription_of("billing@acme") == "billing-acme-7132cf7f9b8e"
    names = {subscription_of(group) for group in ("a" * 51, "a" * 52, "ä", "ö", "a'b", "")}
    assert (len(names), {subscription_of(name) for name in names}) == (6, names)


@soak
async def test_a_tenants_group_consumes_and_its_dead_letters_are_found_by_its_name(bus):
    group = f"billing@{uuid4().hex}-o'hara-and-daughters"
    broker, operator = [await bus.broker(url=bus.url, declare=True) for _ in range(2)]
    async with broker.subscribe([bus.topic], group=group, prefetch=1) as deliveries:
        await publish(broker, bus.message("a", "k"))
        await (await receive(deliveries)).reject("poison")

        assert [one.group for one in await operator.dead_letters(group)] == [group]
        assert await operator.replay_dead(group) == 1
        assert await drain(deliveries, 1) == ["a"]
    assert not await operator.check_subscription(group, [bus.topic], repair=False)
    await operator.drop_group(group)
    assert not list(bus.admin.list_subscriptions(bus.topic))


@soak
async def test_another_groups_replay_is_completed_unseen(bus):
    broker = await prepared(bus)
    async with (await bus.sdk()).get_topic_sender(bus.topic) as sender:
        for group in ("audit", "Billing"):
            properties = {"postroom-group": group}
            await sender.send_messages(
                ServiceBusMessage(
                    "", message_id=group, session_id="k", application_properties=properties
                )
            )

    async with subscribe(bus, broker) as deliveries:
        assert await drain(deliveries, 1) == ["Billing"]
    assert bus.held() == []


async def test_a_consumer_handles_a_dotnet_message_from_a_queue_once(bus, tmp_path):
    path, guid, seen = tmp_path / "billing.db", uuid4().hex, []
    bus.admin.create_queue(bus.topic)
    store = SqliteStore(path)
    await store.open()
    bus.stack.push_async_callback(store.close)
    await store.migrate()
    consumer = Consumer("billing", store=store, begin=sqlite3_transactions(path))

    @consumer.on("OrderPlaced", topic=bus.topic, into=dict)
    def bill(order: dict, context):
        seen.append((context.message.id, order))

    async with (await bus.sdk()).get_queue_sender(bus.topic) as sender:
        for _ in range(2):
            await sender.send_messages(
                ServiceBusMessage('{"OrderId":7}', message_id=guid, subject="OrderPlaced")
            )
    broker = await bus.broker("listen", queues=[bus.topic], sessions=False)
    stop = asyncio.Event()
    running = asyncio.create_task(consumer.run(broker, stop))
    await until(lambda: running.done() or not bus.control.messages(bus.topic))
    stop.set()
    await running

    assert seen == [(guid, {"OrderId": 7})]
    with closing(sqlite3.connect(path)) as database:
        assert database.execute("select count(*) from postroom_inbox").fetchall() == [(1,)]
