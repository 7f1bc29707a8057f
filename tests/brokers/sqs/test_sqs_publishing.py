"""Each message gets its own result, and a failure stops only its key."""

import asyncio
import socket
import sqlite3
import threading
from contextlib import closing
from types import SimpleNamespace

import pytest

from postroom import Postroom, Settings
from postroom.errors import (
    BrokerUnavailable,
    NotAttempted,
    OutcomeUnknown,
    RefusedForGood,
    RefusedForNow,
)
from postroom.message import State, new_id
from postroom.operations import Operations, Selection
from postroom.policies.retry import RetryPolicy
from postroom.policies.route import Route, Routes
from postroom.relay import Relay
from postroom.store import Query
from tests.brokers.relaying import SOON, settled
from tests.brokers.sqs.fixtures import (
    SECOND,
    TIMEOUT,
    attempt,
    cut,
    error,
    message,
    on_calls,
    publish,
)
from tests.support.waiting import until

SEND = "SendMessageBatch"


def groups_of(requests):
    return [[entry["MessageGroupId"] for entry in request["Entries"]] for request in requests]


async def test_a_batch_has_ten_messages_and_one_of_each_key(sqs):
    broker = await sqs.broker("billing")

    await publish(broker, *(message(f"{key}-{n}", str(key)) for key in range(20) for n in range(2)))

    assert [len(set(groups)) for groups in groups_of(sqs.requests[SEND])] == [10] * 4


async def test_concurrent_calls_keep_the_order_of_a_key(sqs):
    broker = await sqs.broker("billing")

    await asyncio.gather(
        *(publish(broker, *(message(name, "k") for name in names)) for names in ("abc", "de", "f"))
    )

    assert sqs.take_all() == list("abcdef")


@pytest.mark.parametrize(
    ("code", "sender_fault", "result"),
    [
        ("InternalError", False, BrokerUnavailable),
        ("RequestThrottled", True, BrokerUnavailable),
        ("InvalidMessageContents", True, RefusedForGood),
        ("SomethingNew", True, RefusedForNow),
    ],
)
async def test_a_failed_entry_stops_its_key(sqs, code, sender_fault, result):
    broker = await sqs.broker("billing")

    def fail_first(reply):
        reply["Successful"] = [entry for entry in reply["Successful"] if entry["Id"] != "0"]
        reply["Failed"] = [{"Id": "0", "Code": code, "SenderFault": sender_fault}]

    sqs.after[SEND] = fail_first

    results = await attempt(broker, message("k1", "k"), message("k2", "k"), message("l1", "l"))

    assert results == [result, NotAttempted, None]
    assert "k2" not in sqs.take_all()


async def test_errors_of_a_whole_request(sqs):
    broker = await sqs.broker("billing")
    cases = {
        ("RequestThrottled", 403): BrokerUnavailable,
        ("ThrottlingException", 400): BrokerUnavailable,
        ("KMS.ThrottlingException", 400): BrokerUnavailable,
        ("KMS.NotFoundException", 400): RefusedForNow,
        ("KmsAccessDenied", 400): RefusedForNow,
        ("AWS.SimpleQueueService.UnsupportedOperation", 400): RefusedForNow,
        ("ServiceUnavailable", 503): BrokerUnavailable,
        ("403", 403): BrokerUnavailable,
        ("ExpiredToken", 403): BrokerUnavailable,
        ("AccessDenied", 403): RefusedForNow,
        ("AWS.SimpleQueueService.NonExistentQueue", 400): RefusedForNow,
        ("InvalidParameterValue", 400): RefusedForNow,
        ("InvalidParameterValue", 400, "Message must be shorter than 1024 bytes."): RefusedForGood,
        ("AWS.SimpleQueueService.BatchRequestTooLong", 400): RefusedForGood,
    }

    for reply, result in cases.items():
        sqs.before[SEND] = error(*reply)
        assert await attempt(broker, message("a"), message("b")) == [result] * 2, reply


@pytest.mark.parametrize("code", ["RequestThrottled", "BatchRequestTooLong"])
async def test_a_throttled_or_long_batch_is_sent_within_the_call(sqs, code):
    broker = await sqs.broker("billing")
    sqs.before[SEND] = on_calls({1}, error(code))

    await publish(broker, message("a", "k"), message("b", "l"), message("c", "k"))

    assert sorted(sqs.take_all()) == ["a", "b", "c"]


@pytest.mark.parametrize("fault", [cut, dict.clear])
async def test_a_resend_after_a_lost_response_is_absorbed(sqs, fault):
    broker = await sqs.broker("billing")
    sqs.after[SEND] = on_calls({1}, fault)

    results = await attempt(broker, message("a", "k"), message("b", "k"))
    await publish(broker, message("a", "k", headers={"postroom-epoch": "2"}), message("b", "k"))

    assert results == [OutcomeUnknown, NotAttempted]
    assert sqs.take_all() == ["a", "b"]


async def test_different_messages_with_one_id_are_not_absorbed(sqs):
    broker = await sqs.broker("billing")
    variants = [{}, {"payload": b"1"}, {"type": "other"}, {"headers": {"postroom-outbox": "acme"}}]

    await publish(broker, *(message("1", "k", **fields) for fields in variants))

    assert sqs.take_all() == ["1"] * 4


async def test_outages_cost_no_attempt_and_every_replay_arrives(sqs, tmp_path):
    broker = await sqs.broker("billing")
    sqs.before[SEND] = on_calls(range(8), error("RequestThrottled"))
    name = str(new_id())
    settings = Settings(store=f"sqlite:///{tmp_path}/shop.db", broker="memory:")
    async with Postroom(settings, observers=()) as app:
        await app.store.migrate()
        with closing(sqlite3.connect(tmp_path / "shop.db")) as connection, connection:
            connection.execute("begin")
            app.put(connection, message(name, "k"))
        await settled(app.store, broker, sent=1, attempts=1)

        for _ in range(2):
            await Operations(app).replay_sent(Selection(ids=[name])).apply(actor="test")
            await settled(app.store, broker, sent=1, attempts=1)

    assert sqs.take_all() == [name] * 3


async def test_a_hung_request_is_unknown_and_the_rest_unsent(sqs):
    broker, released = await sqs.broker("billing", max_requests=1), threading.Event()
    sqs.before[SEND] = lambda parameters: released.wait() and cut(parameters)

    results = await attempt(broker, *(message(str(n)) for n in range(11)), timeout=SECOND)
    released.set()

    assert results == [OutcomeUnknown] * 10 + [BrokerUnavailable]


async def test_a_long_key_ends_before_the_timeout_without_an_outage(sqs, monkeypatch):
    broker, loop = await sqs.broker("billing"), asyncio.get_running_loop()
    monkeypatch.setattr(
        "postroom.brokers.sqs.publisher._now", lambda: loop.time() + 20 * len(sqs.requests[SEND])
    )

    results = await attempt(broker, *(message(name, "k") for name in "abcd"))

    assert results == [None, None, NotAttempted, NotAttempted]


async def test_a_refused_connection_is_an_outage(sqs):
    with socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))
        broker = await sqs.broker(endpoint=f"http://127.0.0.1:{unused.getsockname()[1]}")

        assert await attempt(broker, message("a")) == [BrokerUnavailable]
        with pytest.raises(BrokerUnavailable, match="cannot connect"):
            await broker.ping()


async def test_a_missing_queue_is_refused_and_others_continue(sqs):
    broker = await sqs.broker("billing")

    missing, sent = await broker.publish([message("a", topic="no"), message("b")], timeout=TIMEOUT)

    assert (type(missing), missing.no_subscribers, sent) == (RefusedForNow, False, None)
    assert "topology" in missing.reason


async def test_the_size_limit_counts_base64(sqs):
    broker = await sqs.broker("billing")
    payloads = {"text": b"x" * 1_000_000, "binary": b"\xff" * 800_000, "small": b"\xff" * 700_000}

    results = await attempt(broker, *(message(n, payload=data) for n, data in payloads.items()))

    assert results == [None, RefusedForGood, None]


async def test_a_topic_has_a_lower_size_limit(sns):
    broker = await sns.broker("billing")

    results = await attempt(broker, *(message("a", payload=b"x" * n) for n in (260_000, 262_144)))

    assert results == [None, RefusedForGood]


async def test_a_topic_without_subscribers_is_refused(sns):
    broker = await sns.broker("billing")
    await broker.drop_group("billing", ["orders"])

    results = await broker.publish([message("a"), message("b", topic="no")], timeout=TIMEOUT)

    assert [result.no_subscribers for result in results] == [True, True]
    assert not sns.requests["PublishBatch"]
    await broker.ping()


async def test_a_relay_that_cannot_list_subscriptions_warns(sns, caplog):
    broker = await sns.broker("billing")
    sns.before["ListSubscriptionsByTopic"] = error("AuthorizationError", 403)

    await publish(broker, message("a"))
    await broker.ping()

    assert "allow sns:ListSubscriptionsByTopic" in caplog.text


async def test_a_server_without_sns_names_the_option(sqs):
    broker = await sqs.broker(queues=[])

    with pytest.raises(BrokerUnavailable, match=r"queues=\*"):
        await broker.apply_topology({"billing": ["orders"]})


async def test_a_queue_with_an_unusable_key_waits_alone_and_costs_no_attempt(sqs, tmp_path):
    broker = await sqs.broker("billing", topics=["orders", "locked"], max_requests=1)
    denied = error("KMS.AccessDeniedException")
    sqs.before[SEND] = lambda request: denied(request) if "locked" in request["QueueUrl"] else None
    *locked, other = [str(new_id()) for _ in range(4)]
    settings = Settings(store=f"sqlite:///{tmp_path}/shop.db", broker="memory:")
    async with Postroom(settings, observers=()) as app:
        await app.store.migrate()
        with closing(sqlite3.connect(tmp_path / "shop.db")) as connection, connection:
            connection.execute("begin")
            for name in locked:
                app.put(connection, message(name, "k", topic="locked"))
            app.put(connection, message(other))
        routes = Routes([Route(retry=RetryPolicy(max_attempts=1, backoff=SOON))])
        relay = Relay(app.store, broker, routes=routes)

        async def is_all_sent():
            await relay.step()
            return {row.state for row in await app.store.find(Query(), limit=9)} == {State.SENT}

        assert not await is_all_sent()
        assert sqs.take_all() == [other]
        sqs.before.clear()
        await until(is_all_sent)

    assert sqs.take_all("locked.fifo") == locked


@pytest.fixture
def clock(monkeypatch):
    """The time by which a publisher's knowledge of topics expires."""
    clock = SimpleNamespace(now=0)
    monkeypatch.setattr("postroom.brokers.sqs.topics._now", lambda: clock.now)
    return clock


@pytest.mark.parametrize("topic", ["orders", "missing"])
async def test_a_topic_without_subscribers_is_not_listed_for_each_publish(sns, clock, topic):
    consumer, relay = await sns.broker("billing"), await sns.broker()
    await consumer.drop_group("billing", ["orders"])
    sns.requests.clear()

    await asyncio.gather(*(attempt(relay, message("a", topic=topic)) for _ in range(5)))

    assert len(sns.requests["ListSubscriptionsByTopic"]) == 1
    await consumer.apply_topology({"billing": [topic]})
    clock.now += 2
    await publish(relay, message("a", topic=topic))


async def test_throttled_listings_stop_only_a_topic_that_was_never_listed(sns, clock):
    broker = await sns.broker("billing")
    await publish(broker, message("a"))
    sns.before["ListSubscriptionsByTopic"] = error("Throttling")
    clock.now += 60

    new, known = await broker.publish([message("b", topic="new"), message("c")], timeout=TIMEOUT)

    assert (type(new), known) == (RefusedForNow, None)
    assert (new.count_attempt, new.no_subscribers) == (False, False)
    await broker.ping()


@pytest.mark.soak
async def test_a_raised_topic_limit_applies_to_what_fits_in_the_queues(sns, clock):
    broker = await sns.broker("billing")
    raised = {"MaximumMessageSize": "1048576"}  # which moto does not support
    confirmed = SimpleNamespace(status_code=200), {"Successful": [{"Id": "0"}]}
    sns.after["GetTopicAttributes"] = lambda reply: reply["Attributes"].update(raised)
    sns.before["PublishBatch"] = lambda _: confirmed
    plain, escaped = (message("a", payload=text * 900_000) for text in (b"x", b'"'))

    assert await attempt(broker, plain, escaped) == [None, RefusedForGood]
    assert len(sns.requests["GetTopicAttributes"]) == 1
    assert await broker.message_limit() == 780_288

    sns.configure("billing.fifo", MaximumMessageSize="262144")
    clock.now += 30

    assert await attempt(broker, plain) == [RefusedForGood]
    problems = await broker.check_subscription("billing", ["orders"], repair=True)
    assert any("takes 262144 bytes" in problem.problem for problem in problems)


@pytest.mark.soak
@pytest.mark.parametrize("reply", [("RequestThrottled", 403), ("InternalError", 500)])
@pytest.mark.parametrize("service", ["sqs", "sns"])
async def test_a_destination_that_stays_busy_waits_alone(sqs, sns, service, reply):
    account, action = (sqs, SEND) if service == "sqs" else (sns, "PublishBatch")
    lookup = "GetQueueUrl" if service == "sqs" else "ListSubscriptionsByTopic"
    broker = await account.broker("billing", topics=["orders", "busy"], max_requests=1)
    messages = [message("k1", "k", topic="busy"), message("k2", "k"), message("other")]

    def refuse_busy(request):
        return error(*reply)(request) if "busy" in str(request) else None

    account.before[action] = refuse_busy
    for _ in range(3):
        assert (await attempt(broker, *messages))[0] is BrokerUnavailable

    refusal, successor, other = await broker.publish(messages, timeout=TIMEOUT)
    assert (type(refusal), type(successor), other) == (RefusedForNow, NotAttempted, None)
    assert not refusal.count_attempt

    account.before[lookup] = error("ServiceUnavailable", 503)
    assert await attempt(broker, messages[0]) == [BrokerUnavailable]

    account.before.clear()
    await publish(broker, *messages)
    account.before[action] = refuse_busy
    assert await attempt(broker, messages[0]) == [BrokerUnavailable]
