"""Dead letters stay whole and in order, although SQS can neither peek nor move a message."""

import asyncio
import json

import pytest

from postroom.brokers.sqs import dead_letters
from postroom.errors import BrokerUnavailable, InvalidOperation
from postroom.testing.conformance.broker_stage import drain, receive
from tests.brokers.replaying import replay_billing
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


async def reject_each(broker, *messages):
    async with subscribe(broker) as deliveries:
        for item in messages:
            await publish(broker, item)
            await (await receive(deliveries)).reject("poison")


async def dead_ids(broker):
    return [letter.message.id for letter in await broker.dead_letters("billing")]


@pytest.mark.soak
async def test_an_operator_counts_discards_and_replays(sqs):
    names = list("abcdefghijkl")
    await reject_each(await sqs.broker("billing"), *(message(name, "k") for name in names))
    operator = await sqs.broker()

    [queue] = await operator.queues()
    letters = await operator.dead_letters()

    assert (queue.group, queue.topic, queue.dead) == ("billing", "orders", 12)
    assert await operator.discard_dead("billing", [letters[-1].position, 1]) == 1
    assert await replay_billing(operator, limit=10) == 10
    assert (sqs.take_all(), await dead_ids(operator)) == (names[:10], ["k"])


async def test_a_letter_can_die_and_be_replayed_repeatedly(sqs):
    broker = await sqs.broker("billing")
    await publish(broker, message("a", "k"))
    async with subscribe(broker) as deliveries:
        for _ in range(3):
            await (await receive(deliveries)).reject("poison")
            assert await broker.replay_dead("billing") == 1

        assert await drain(deliveries, 1) == ["a"]


async def test_a_replay_reaches_only_its_group(sns):
    broker = await sns.broker("billing", "audit")
    await reject_each(broker, message("a"))

    await broker.replay_dead("billing")

    assert [(queue.ready, queue.dead) for queue in await broker.queues()] == [(1, 0), (1, 0)]


@pytest.mark.parametrize("operation", ["SendMessage", "DeleteMessageBatch"])
async def test_an_interrupted_replay_continues_in_order(sqs, operation):
    broker = await sqs.broker("billing")
    await reject_each(broker, *(message(name, "k") for name in "abcd"))
    sqs.before[operation] = on_calls({3, 4, 5}, cut)

    with pytest.raises(BrokerUnavailable, match="the others stay dead"):
        await broker.replay_dead("billing")
    await broker.replay_dead("billing")

    assert sqs.take_all() == list("abcd")


async def test_a_refused_copy_keeps_its_key_dead(sqs):
    broker = await sqs.broker("billing")
    await reject_each(broker, message("big", "k"), message("next", "k"), message("other", "l"))
    refuse = error("InvalidParameterValue", text="Message must be shorter than 1024 bytes.")
    sqs.before["SendMessage"] = lambda request: refuse(request) if '"big"' in str(request) else None

    assert await broker.replay_dead("billing") == 1
    with pytest.raises(InvalidOperation, match="must be shorter"):
        await broker.replay_dead("billing")
    assert (sqs.take_all(), await dead_ids(broker)) == (["other"], ["big", "next"])


async def test_concurrent_listings_are_complete(sqs):
    broker = await sqs.broker("billing")
    await reject_each(broker, message("a"), message("b"))

    assert await asyncio.gather(*(dead_ids(broker) for _ in range(3))) == [["a", "b"]] * 3


async def test_the_lock_is_kept_while_letters_may_be_invisible(sqs, monkeypatch):
    monkeypatch.setattr(dead_letters, "_LOCK_TIMEOUT", 1)
    broker = await sqs.broker("billing")
    await reject_each(broker, message("a", "k"))
    sqs.before["ChangeMessageVisibilityBatch"] = cut
    assert await dead_ids(broker) == ["a"]
    sqs.before.clear()
    await reject_each(broker, message("b", "k"))

    with pytest.raises(BrokerUnavailable, match="another command"):
        await broker.replay_dead("billing")
    assert sqs.take_all() == []


@pytest.mark.soak
async def test_a_replay_waits_for_the_lock_of_an_interrupted_command(sqs):
    broker = await sqs.broker("billing")
    await reject_each(broker, message("a", "k"))
    sqs.before["ChangeMessageVisibilityBatch"] = cut
    await dead_ids(await sqs.broker(visibility_timeout=2 * SECOND))
    sqs.before.clear()
    await reject_each(broker, message("b", "k"))

    await broker.replay_dead("billing")

    assert sqs.take_all() == ["a", "b"]


async def test_letters_that_another_program_hides_are_reported(sqs, monkeypatch, caplog):
    monkeypatch.setattr(dead_letters, "_EXTRA_POLLS", 0)
    broker = await sqs.broker("billing")
    await reject_each(broker, message("a", "k"), message("b", "k"))
    sqs.sqs.receive_message(QueueUrl=sqs.url("orders-dead.fifo"))

    assert len(await dead_ids(broker)) == 1
    assert "returned 1 of about 2" in caplog.text


@pytest.mark.soak
async def test_a_foreign_message_at_both_limits_survives(sqs):
    broker = await sqs.broker("billing")
    sqs.sqs.send_message(
        QueueUrl=sqs.url("orders.fifo"),
        MessageBody="x" * (2**20 - 90),
        MessageAttributes=text_attributes({f"a{number}": "v" for number in range(10)}),
        MessageGroupId="k",
        MessageDeduplicationId="1",
    )
    refuse = error("InvalidParameterValue", text="Message must be shorter than 1048576 bytes.")
    # Unlike SQS, ElasticMQ does not count the attributes.
    sqs.before["SendMessage"] = lambda sent: refuse(sent) if len(str(sent)) > 2**20 else None
    async with subscribe(broker) as deliveries:
        first = await receive(deliveries)
        await first.reject("poison")
        await broker.replay_dead("billing")

        assert (await receive(deliveries)).message == first.message


async def test_a_message_that_a_redrive_policy_moved_is_replayed(sqs):
    broker = await sqs.broker("billing", fifo=False)
    target = sqs.attributes("orders-dead")["QueueArn"]
    policy = json.dumps({"deadLetterTargetArn": target, "maxReceiveCount": 1})
    sqs.configure("orders", RedrivePolicy=policy)
    await publish(broker, message("a"))
    async with subscribe(broker, prefetch=1) as deliveries:
        await receive(deliveries)
    assert sqs.take_all("orders") == []

    [letter] = await broker.dead_letters("billing")
    await broker.replay_dead("billing")

    assert "redrive policy" in letter.reason
    assert sqs.take_all("orders") == ["a"]
