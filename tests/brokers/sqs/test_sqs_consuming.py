"""Visibility timeouts, failed requests, and the messages of other senders."""

import asyncio
import json
import threading
import time

import pytest

from postroom.errors import BrokerUnavailable, DeliveryLost, SettingsError, TopologyMissing
from postroom.testing.conformance.broker_stage import drain, receive
from tests.brokers.producing import text_headers
from tests.brokers.sqs.fixtures import (
    SECOND,
    cut,
    error,
    message,
    on_calls,
    publish,
    subscribe,
    text_attributes,
)
from tests.support.waiting import until

RENEW, DELETE = "ChangeMessageVisibilityBatch", "DeleteMessageBatch"


async def test_a_long_handler_keeps_its_message_and_the_successors(sqs):
    broker = await sqs.broker("billing", visibility_timeout=4 * SECOND)
    await publish(broker, message("a", "k"), message("b", "k"))
    async with subscribe(broker) as deliveries:
        slow = await receive(deliveries)

        await until(lambda: len(sqs.requests[RENEW]) >= 4)
        await slow.ack()

        following = await receive(deliveries)
        assert (following.message.id, following.redelivered) == ("b", False)


async def test_an_expired_key_starts_again_in_order(sqs, caplog):
    broker = await sqs.broker("billing", visibility_timeout=3 * SECOND)
    await publish(broker, *(message(name, "k") for name in "abc"))
    async with subscribe(broker, prefetch=1) as deliveries:
        slow = await receive(deliveries)
        sqs.before[RENEW] = error("AccessDenied", 403)
        await until(lambda: "AccessDenied" in caplog.text)
        sqs.before.clear()

        with pytest.raises(DeliveryLost):
            await slow.ack()
        assert await drain(deliveries, 3) == list("abc")


@pytest.mark.soak
async def test_a_late_renewal_does_not_keep_a_lost_message_invisible(sqs):
    broker = await sqs.broker("billing", visibility_timeout=3 * SECOND)
    await publish(broker, message("a", "k"), message("b", "k"))
    may_answer = threading.Event()
    sqs.after[RENEW] = lambda _: may_answer.wait(60)
    async with subscribe(broker) as deliveries:
        slow = await receive(deliveries)
        await until(lambda: sqs.requests[RENEW])
        for held in slow._group.messages:
            held.receipt.expires_at = 0
        with pytest.raises(DeliveryLost):
            await slow.ack()

        may_answer.set()

        assert await drain(deliveries, 2) == ["a", "b"]


async def test_a_message_that_arrives_again_replaces_its_group(sqs):
    broker = await sqs.broker("billing")
    await publish(broker, message("a", "k"), message("b", "k"))
    async with subscribe(broker) as deliveries:
        stale = await receive(deliveries)
        for held in reversed(stale._group.messages):
            sqs.sqs.change_message_visibility(
                QueueUrl=sqs.url("orders.fifo"),
                ReceiptHandle=held.receipt.handle,
                VisibilityTimeout=0,
            )

        assert await drain(deliveries, 2) == ["a", "b"]
        with pytest.raises(DeliveryLost):
            await stale.reject("late")


@pytest.mark.parametrize("operation", [DELETE, "SendMessage"])
async def test_no_successor_passes_a_failed_reject(sqs, operation):
    broker = await sqs.broker("billing")
    await publish(broker, message("a", "k"), message("b", "k"))
    async with subscribe(broker) as deliveries:
        sqs.before[operation] = error("InternalError", 500)
        first = await receive(deliveries)
        with pytest.raises(BrokerUnavailable):
            await first.reject("poison")
        sqs.before.clear()
        if operation == "SendMessage":
            await first.retry(0 * SECOND, "as a consumer does")

        await (await receive(deliveries)).reject("poison")
        assert await drain(deliveries, 1) == ["b"]
    assert [letter.message.id for letter in await broker.dead_letters("billing")] == ["a"]


async def test_brief_faults_do_not_end_a_subscription(sqs):
    broker = await sqs.broker("billing")
    await publish(broker, message("a", "k"), message("b", "k"))
    sqs.after["ReceiveMessage"] = on_calls({1}, cut)
    sqs.before[DELETE] = on_calls({1, 2}, error("RequestThrottled"))

    async with subscribe(broker) as deliveries:
        assert await drain(deliveries, 2) == ["a", "b"]
    assert sqs.take_all() == []


@pytest.mark.parametrize("fault", [cut, error("InternalError", 502)], ids=["cut", "gateway"])
async def test_a_failed_long_poll_is_repeated_only_after_it_has_ended(sqs, fault):
    broker = await sqs.broker("billing", wait_time=SECOND)
    await publish(broker, message("a"))
    sent_at = []

    def fail_first(parameters):
        sent_at.append(time.monotonic())
        return fault(parameters) if len(sent_at) == 1 else None

    sqs.before["ReceiveMessage"] = fail_first

    async with subscribe(broker, prefetch=1) as deliveries:
        assert (await receive(deliveries)).message.id == "a"

    failed, repeated, *_ = sqs.requests["ReceiveMessage"]
    assert repeated["ReceiveRequestAttemptId"] == failed["ReceiveRequestAttemptId"]
    assert sent_at[1] - sent_at[0] >= failed["WaitTimeSeconds"] == 1


async def test_acknowledgements_share_requests(sqs):
    broker = await sqs.broker("billing")
    await publish(broker, *(message(str(number)) for number in range(30)))
    async with subscribe(broker, prefetch=30) as deliveries:
        received = [await receive(deliveries) for _ in range(30)]

        await asyncio.gather(*(delivery.ack() for delivery in received))

    assert (len(sqs.requests[DELETE]), sqs.take_all()) == (3, [])


async def test_a_slow_key_does_not_fill_the_window(sqs):
    broker = await sqs.broker("billing")
    await publish(broker, *(message(str(number), "slow") for number in range(6)))
    async with subscribe(broker, prefetch=4) as deliveries:
        await receive(deliveries)
        await publish(broker, message("other", "l"))

        assert await drain(deliveries, 1) == ["other"]


async def test_leaving_releases_what_the_last_poll_receives(sqs):
    broker = await sqs.broker("billing", wait_time=20 * SECOND)
    async with subscribe(broker) as deliveries:
        waiting = asyncio.ensure_future(anext(deliveries, None))
        await until(lambda: sqs.requests["ReceiveMessage"])
        publishing = asyncio.ensure_future(publish(broker, message("a")))

    await asyncio.gather(waiting, publishing)
    assert sqs.take_all() == ["a"]


async def test_a_deleted_queue_ends_the_subscription(sqs):
    broker = await sqs.broker("billing")
    async with subscribe(broker) as deliveries:
        sqs.sqs.delete_queue(QueueUrl=sqs.url("orders.fifo"))
        with pytest.raises(BrokerUnavailable, match=r"orders\.fifo"):
            await receive(deliveries)

    with pytest.raises(TopologyMissing, match="--apply"):
        await sqs.stack.enter_async_context(subscribe(broker))


async def test_a_second_group_cannot_take_a_queue(sqs):
    await sqs.broker("billing@bücher 100%")
    broker = await sqs.broker()

    with pytest.raises(SettingsError, match="billing@bücher 100% and audit would each get only"):
        await sqs.stack.enter_async_context(subscribe(broker, "audit"))
    assert [queue.group for queue in await broker.queues()] == ["billing@bücher 100%"]


async def test_awkward_text_passes_the_limits_of_the_server(sqs):
    broker = await sqs.broker("billing", attributes=["h1"])
    texts = ["", " ", "\0\x1f", "\r\n", "\ufffe\uffff", "ü" * 300, "postroom-key-x", "<&>\"'\\"]
    sent = [
        message(
            text,
            text,
            type=text,
            payload=text.encode(),
            headers={text: text, **{f"h{number}": text for number in range(30)}},
        )
        for text in texts
    ]

    await publish(broker, *sent)

    async with subscribe(broker) as deliveries:
        received = [(await receive(deliveries)).message for _ in sent]
    assert {item.id: item for item in received} == {item.id: item for item in sent}


async def test_a_queue_of_another_sender_needs_no_topology(sqs):
    url = sqs.sqs.create_queue(QueueName=f"{sqs.prefix}orders")["QueueUrl"]
    attributes = {
        **text_attributes({"contentType": "text/plain"}),
        "count": {"DataType": "Number", "StringValue": "3"},
        "blob": {"DataType": "Binary", "BinaryValue": b"a\xff"},
    }
    reply = sqs.sqs.send_message(QueueUrl=url, MessageBody="hi", MessageAttributes=attributes)

    async with subscribe(await sqs.broker(fifo=False)) as deliveries:
        received = (await receive(deliveries)).message
        assert received.with_headers(text_headers(received)) == message(
            reply["MessageId"],
            type="orders",
            payload=b"hi",
            content_type="text/plain",
            headers={"contentType": "text/plain", "count": "3", "blob": "a\\xff"},
        )


@pytest.mark.soak_cases("False-True", "True-False")
@pytest.mark.parametrize("fifo", [True, False])
@pytest.mark.parametrize("raw_delivery", [True, False])
async def test_each_group_gets_own_and_foreign_messages_of_a_topic(sns, fifo, raw_delivery):
    broker = await sns.broker("billing", "audit", fifo=fifo, raw_delivery=raw_delivery)
    own = message("a", "schlüssel", payload=b"\0\xff", headers={str(n): "ü" for n in range(20)})
    await publish(broker, own)
    sns.sns.publish(
        TopicArn=sns.topic_arn("orders.fifo" if fifo else "orders"),
        Message=json.dumps({"order": 1}),
        MessageAttributes=text_attributes({"tenant": "acme"}),
        **({"MessageGroupId": "k", "MessageDeduplicationId": "1"} if fifo else {}),
    )

    for group in ("billing", "audit"):
        async with subscribe(broker, group) as deliveries:
            received = [(await receive(deliveries)).message for _ in range(2)]
        received.remove(own)
        assert [other.with_headers(text_headers(other)) for other in received] == [
            message(
                received[0].id,
                "k" if fifo else None,
                type="orders",
                payload=b'{"order": 1}',
                content_type="application/octet-stream",
                headers={"tenant": "acme"},
            )
        ]
