"""Publishing to the Service Bus stand-in: batches, refusals, outages and duplicate detection."""

import asyncio
import logging
import time
from datetime import timedelta
from uuid import uuid4

import pytest
from azure.core.credentials import AccessToken
from azure.servicebus._pyamqp.utils import generate_sas_token

from postroom import events
from postroom.brokers.servicebus import publisher
from postroom.errors import (
    BrokerUnavailable,
    NotAttempted,
    OutcomeUnknown,
    RefusedForGood,
    RefusedForNow,
)
from postroom.lab.servers.proxy import Proxy
from postroom.lab.servers.servicebus import BEARER_TOKEN, ServiceBusServer
from postroom.lab.servers.servicebus.access import POLICIES
from postroom.message import State
from postroom.outbox import SyncOutbox
from postroom.store import Query
from postroom.stores.memory import MemoryStore
from postroom.testing.conformance.broker_stage import receive
from tests.brokers.relaying import settled
from tests.support.servicebus import TIMEOUT, attempt, bus_on, publish
from tests.support.waiting import until

soak = pytest.mark.soak


def put(store, *messages):
    with store.begin() as connection:
        SyncOutbox(store).put(connection, *messages)


async def test_batches_stay_within_the_limit_and_only_a_large_message_is_refused(bus):
    bus.create()
    broker = await bus.broker("send")
    many = [bus.message(str(n), f"k{n % 7}", payload=b"x" * 1000) for n in range(600)]
    huge = bus.message("huge", "big", payload=b"x" * 262_144)
    invalid = bus.message("invalid", topic="no spaces")

    kinds = await attempt(
        broker, *many[:300], huge, bus.message("behind", "big"), invalid, *many[300:]
    )

    assert kinds == [None] * 300 + [RefusedForGood, NotAttempted, RefusedForGood] + [None] * 300
    assert bus.arrived() == [one.id for one in many]
    assert bus.counters().sent_batches == 4


async def test_a_missing_topic_stops_its_keys_and_no_others(bus):
    bus.create()
    broker, absent = await bus.broker("send"), f"{bus.topic}-absent"
    messages = [
        bus.message("first", "k"),
        bus.message("lost", "k", topic=absent),
        bus.message("behind", "k"),
        bus.message("other", "l"),
    ]

    results = await broker.publish(messages, timeout=TIMEOUT)

    assert [one and type(one) for one in results] == [None, RefusedForNow, NotAttempted, None]
    assert results[1].no_subscribers
    assert "postroom topology" in results[1].reason
    assert bus.arrived() == ["first", "other"]


async def test_duplicate_detection_absorbs_a_resend_but_not_a_replay(bus):
    bus.create(topic={"requires_duplicate_detection": True})
    broker, store = await bus.broker(), MemoryStore()
    message = bus.message(str(uuid4()), "k" * 512)
    put(store, message)

    await publish(broker, message)  # by a relay that crashed before it recorded that
    await settled(store, broker, sent=1)
    assert (len(bus.held()), bus.counters().dropped_duplicates) == (1, 1)
    await store.replay(Query(states=(State.SENT,)), limit=1, actor="test", dry_run=False)
    await settled(store, broker, sent=1)

    async with broker.subscribe([bus.topic], group="billing", prefetch=2) as deliveries:
        arrived = [(await receive(deliveries)).message for _ in range(2)]
    assert [(one.id, one.key) for one in arrived] == [(message.id, message.key)] * 2


@pytest.mark.parametrize("detection", [False, pytest.param(True, marks=soak)])
async def test_a_partitioned_topic_gets_batches_that_it_accepts(bus, detection):
    bus.create(topic={"enable_partitioning": True, "requires_duplicate_detection": detection})
    broker = await bus.broker("send")
    messages = [bus.message(f"{n % 3}-{n:02}", f"k{n % 3}") for n in range(24)]

    await publish(broker, *messages[:12])
    await publish(broker, *messages[12:])

    assert sorted(bus.arrived(), key=lambda name: name[0]) == sorted(one.id for one in messages)
    assert detection or bus.counters().sent_batches == 6


@soak
async def test_throttling_costs_no_attempt(bus):
    bus.create()
    broker, store = await bus.broker("send"), MemoryStore()
    await publish(broker, bus.message("warm"))
    names = [str(uuid4()) for _ in range(30)]
    put(store, *(bus.message(name, "k") for name in names))
    bus.control.throttle(bus.topic, 0)

    [refusal] = await broker.publish([bus.message("late")], timeout=timedelta(seconds=1))
    assert type(refusal) is BrokerUnavailable
    assert "throttling" in refusal.reason
    seen = []
    relaying = asyncio.create_task(
        settled(store, broker, sent=30, attempts=1, observers=[seen.append])
    )
    await until(lambda: any(isinstance(one, events.Paused) for one in seen))
    assert {(row.state, row.attempts) for row in await store.find(Query(), limit=99)} == {
        (State.READY, 0)
    }
    bus.control.throttle(bus.topic, None)
    await relaying

    assert bus.arrived() == ["warm", *names]


@soak
async def test_a_short_throttle_is_waited_out_within_the_call(bus):
    bus.create()
    broker = await bus.broker("send")
    await publish(broker, bus.message("warm"))
    bus.control.throttle(bus.topic, 0)

    publishing = asyncio.create_task(publish(broker, bus.message("a")))
    await until(lambda: bus.counters().throttled)
    bus.control.throttle(bus.topic, None)
    await publishing

    assert bus.arrived() == ["warm", "a"]


@soak
async def test_a_connection_that_was_closed_while_idle_is_replaced(bus):
    bus.create()
    broker = await bus.broker("send")
    await publish(broker, bus.message("a"))

    assert bus.control.cut_connections(bus.topic) == 1
    await publish(broker, bus.message("b"))

    assert bus.arrived() == ["a", "b"]


@soak
async def test_an_outage_is_unknown_only_for_what_was_sent(bus):
    bus.create()
    large = [bus.message(str(n), payload=b"x" * 200_000) for n in range(2)]
    with Proxy("127.0.0.1", bus.port) as proxy:
        broker = await bus.broker("send", port=proxy.port, connect_timeout=timedelta(seconds=3))
        await publish(broker, bus.message("a"))

        proxy.silence()
        second = timedelta(seconds=1)
        assert await attempt(broker, *large, timeout=second) == [OutcomeUnknown, BrokerUnavailable]
        with pytest.raises(BrokerUnavailable, match="did not answer"):
            await broker.ping()
        proxy.refuse()
        assert await attempt(broker, *large) == [BrokerUnavailable] * 2
        proxy.restore()
        await publish(broker, *large)
        await broker.close()

    assert bus.arrived() == ["a", "0", "1"]


@soak
async def test_a_sender_that_is_slow_to_open_serves_a_later_call(bus):
    bus.create()
    broker, short = await bus.broker("send"), timedelta(milliseconds=200)

    async def sent():
        return await attempt(broker, bus.message("a"), timeout=short) == [None]

    await until(sent)


@soak
async def test_a_wrong_key_is_an_outage(bus, caplog):
    caplog.set_level(logging.DEBUG)
    bus.create()
    broker = await bus.broker(url=bus.connection_string("send").replace("Key=", "Key=s3cr3t"))

    assert await attempt(broker, bus.message("a")) == [BrokerUnavailable]
    with pytest.raises(BrokerUnavailable, match="check the policy's name and key") as refused:
        await broker.ping()
    assert "s3cr3t" not in refused.value.reason + caplog.text


@soak
@pytest.mark.parametrize("fault", ["disabled", "full"])
async def test_an_entity_that_takes_nothing_is_no_outage_and_costs_no_attempt(bus, fault):
    bus.create(topic={"max_size_in_megabytes": 1})
    broker = await bus.broker("send")
    if fault == "disabled":
        bus.admin.update_topic(bus.admin.get_topic(bus.topic), status="SendDisabled")
    else:
        await attempt(broker, *(bus.message(str(n), payload=b"x" * 200_000) for n in range(7)))

    [refusal] = await broker.publish([bus.message("a", payload=b"x" * 200_000)], timeout=TIMEOUT)

    assert isinstance(refusal, RefusedForNow)
    assert not refusal.count_attempt
    await broker.ping()


@soak
async def test_a_first_ping_tells_a_wrong_key_from_a_missing_entity(bus, caplog):
    wrong = bus.connection_string().replace("Key=", "Key=x")
    await (await bus.broker()).ping()
    with pytest.raises(BrokerUnavailable, match="refused the credentials"):
        await (await bus.broker(url=wrong)).ping()
    assert not caplog.records

    logging.disable(logging.INFO)
    try:
        broker = await bus.broker()
        await broker.ping()
        [unclear] = await broker.publish([bus.message("a")], timeout=TIMEOUT)
    finally:
        logging.disable(logging.NOTSET)
    assert "and that the entity exists" in unclear.reason


@soak
async def test_a_missing_right_refuses_messages_but_the_broker_is_reachable(bus):
    bus.create()
    broker = await bus.broker(url=f"{bus.connection_string('listen')};EntityPath={bus.topic}")

    [refusal] = await broker.publish([bus.message("a")], timeout=TIMEOUT)
    await broker.ping()

    assert (type(refusal), refusal.no_subscribers) == (RefusedForNow, False)
    assert "grant the right Send" in refusal.reason


@soak
async def test_a_disabled_topic_does_not_fail_pings_for_good(bus, monkeypatch):
    monkeypatch.setattr(publisher, "_REACHABLE_FOR", 0)
    bus.create()
    broker = await bus.broker("send")
    await publish(broker, bus.message("a"))

    bus.admin.update_topic(bus.admin.get_topic(bus.topic), status="Disabled")

    await broker.ping()


@soak
async def test_a_signature_for_one_topic_passes_the_ping(bus):
    bus.create()
    policy, scope = POLICIES["send"], f"sb://127.0.0.1:{bus.port}/{bus.topic}"
    signature = generate_sas_token(scope, policy.name, policy.key, int(time.time()) + 3600)
    text = f"Endpoint=sb://127.0.0.1:{bus.port};SharedAccessSignature={signature}"
    broker = await bus.broker(url=f"{text};UseDevelopmentEmulator=true")

    await broker.ping()
    await publish(broker, bus.message("a"))


@soak
async def test_a_sender_whose_token_expired_while_idle_is_replaced(bus):
    class ShortLived:
        async def get_token(self, *_scopes):
            self.end = int(time.time()) + 4
            return AccessToken(BEARER_TOKEN, self.end)

    bus.create()
    credential, url = ShortLived(), f"servicebus://127.0.0.1:{bus.port}?emulator=true"
    broker = await bus.broker(url=url, credential=credential)
    await publish(broker, bus.message("a"))
    await until(lambda: time.time() > credential.end + 1)

    await publish(broker, bus.message("b"))


@soak
async def test_what_a_slow_call_has_no_time_for_is_not_an_outage(bus):
    topics = bus.create(), bus.create("-other")
    messages = [bus.message(str(n), "k", topic=topics[n % 2]) for n in range(40)]
    with Proxy("127.0.0.1", bus.port) as proxy:
        broker = await bus.broker("send", port=proxy.port)
        await publish(broker, *messages[:2])
        proxy.slow(0.15)

        kinds = await attempt(broker, *messages[2:], timeout=timedelta(seconds=3))
        await broker.close()

    assert set(kinds) == {None, NotAttempted}
    assert len(bus.arrived() + bus.arrived("-other")) == 2 + kinds.count(None)


@soak
async def test_a_failing_credential_is_one_error_without_a_traceback(bus, caplog):
    class Failing:
        def get_token(self, *_scopes):
            raise RuntimeError("no identity")

    url = f"servicebus://127.0.0.1:{bus.port}?emulator=true"
    broker = await bus.broker(url=url, credential=Failing())

    [outage] = await broker.publish([bus.message("a")], timeout=TIMEOUT)

    assert outage.reason.startswith("no Entra ID token for Service Bus: no identity")
    assert (type(outage), caplog.records) == (BrokerUnavailable, [])


async def test_a_wrong_key_is_not_taken_for_a_missing_right(bus):
    broker = await bus.broker(url=bus.url.replace("@", "x@"))

    with pytest.raises(BrokerUnavailable, match="refused the credentials") as refused:
        await broker.queues()
    assert type(refused.value) is BrokerUnavailable


class SyncCredential:
    def get_token(self, *scopes):
        assert scopes == ("https://servicebus.azure.net//.default",)
        return AccessToken(BEARER_TOKEN, int(time.time()) + 3600)


class AsyncCredential:
    async def get_token(self, *scopes):
        return SyncCredential().get_token(*scopes)


@pytest.mark.parametrize("kind", [SyncCredential, pytest.param(AsyncCredential, marks=soak)])
async def test_a_credential_object_publishes_to_a_queue(bus, kind):
    bus.admin.create_queue(bus.topic)
    url = f"servicebus://127.0.0.1:{bus.port}?emulator=true"

    await publish(await bus.broker(url=url, credential=kind()), bus.message("a", "k"))

    assert [(one.message_id, one.session_id) for one in bus.control.messages(bus.topic)] == [
        ("a", "k")
    ]


@soak
@pytest.mark.usefixtures("bus")
async def test_tier_premium_takes_larger_messages():
    server = ServiceBusServer("Premium")
    try:
        await asyncio.to_thread(server.start)
        async with bus_on(server.url) as bus:
            bus.create()
            sizes = (900_000, 1_100_000)
            messages = [bus.message(str(size), payload=b"x" * size) for size in sizes]

            assert await attempt(await bus.broker(), *messages) == [None, RefusedForGood]
    finally:
        server.remove()


@soak
@pytest.mark.usefixtures("bus")
async def test_a_batch_that_costs_more_than_a_seconds_credits_is_halved():
    server = ServiceBusServer()
    server.start()
    try:
        async with bus_on(server.url) as bus:
            bus.create()
            broker, names = await bus.broker("send"), [str(number) for number in range(100)]
            bus.control.throttle(bus.topic, 60, strict=True)

            await publish(broker, *(bus.message(name, "k") for name in names))

            assert bus.arrived() == names
            assert bus.counters().throttled
    finally:
        server.remove()


@soak
@pytest.mark.parametrize("is_alone", [False, True])
async def test_an_entity_that_refuses_the_credentials_waits_alone(bus, is_alone):
    bus.create()
    foreign, policy = bus.create("-foreign"), POLICIES["send"]

    class OfOneEntity:
        def get_token(self, *_scopes):
            audience, expiry = f"sb://127.0.0.1/{bus.topic}", int(time.time()) + 3600
            return AccessToken(
                generate_sas_token(audience, policy.name, policy.key, expiry), expiry
            )

    url = f"servicebus://127.0.0.1:{bus.port}?emulator=true"
    if is_alone:
        url += f"&entity={bus.topic}"
    broker = await bus.broker(url=url, credential=OfOneEntity())
    messages = [bus.message("k1", "k", topic=foreign), bus.message("k2", "k")]
    others = [] if is_alone else [bus.message("other")]

    refusal, successor, *_ = await broker.publish([*messages, *others], timeout=TIMEOUT)

    assert (type(refusal), type(successor)) == (RefusedForNow, NotAttempted)
    assert not refusal.count_attempt
    assert bus.arrived() == [message.id for message in others]
    await broker.ping()
