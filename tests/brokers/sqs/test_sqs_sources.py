"""Consuming a queue that others own, and pruning subscriptions."""

import json

import pytest

from postroom import Source
from postroom.brokers.sqs import SqsBroker
from postroom.errors import InvalidOperation, SettingsError, TopologyMissing
from postroom.testing.conformance.broker_stage import receive
from tests.brokers.sqs.fixtures import error, message, publish, subscribe
from tests.support.sqs import ENVELOPE, create, reader

GROUPS = {"billing": ["orders"]}


async def test_a_fifo_queue_is_sampled_and_read_as_it_is(sqs):
    create(sqs, "failed.fifo")
    target = sqs.attributes("failed.fifo")["QueueArn"]
    redrive = json.dumps({"deadLetterTargetArn": target, "maxReceiveCount": 3})
    envelope = json.dumps({**ENVELOPE, "Message": "2", "TopicArn": "arn:aws:sns:r:1:paid.fifo"})
    create(sqs, "theirs.fifo", "1", envelope, RedrivePolicy=redrive)
    broker = await reader(sqs, f"{sqs.prefix}theirs.fifo")

    [queue] = await broker.queues()
    [part] = await broker.inspect_topology(GROUPS)
    problems = await broker.check_subscription("billing", ["orders"], repair=True)
    samples = await broker.sample(["orders"], group="billing", limit=5)
    async with subscribe(broker) as deliveries:
        for sample in samples:
            delivery = await receive(deliveries)
            assert (delivery.message, delivery.is_partitioned) == (sample.message, True)
            await delivery.ack()

    assert [sample.message.payload for sample in samples] == [b"1", b"2"]
    assert [sample.message.type for sample in samples] == [f"{sqs.prefix}theirs", "paid"]
    assert (queue.group, queue.ready, part.state, part.foreign) == ("billing", 2, "found", True)
    assert all(problem.advisory for problem in problems)
    assert "after 3 receives" in problems[-1].problem
    assert "redrive policy" in broker.sampling_risk("billing")
    assert not sqs.requests.keys() & {"CreateQueue", "SetQueueAttributes", "SendMessage"}


async def test_a_url_needs_only_the_permissions_to_receive(sqs):
    broker = await reader(sqs, create(sqs, "theirs", "1"))
    for operation in ("GetQueueUrl", "GetQueueAttributes", "ListQueues", "ListQueueTags"):
        sqs.before[operation] = error("AccessDenied", 403)

    await broker.ping()
    problems = await broker.check_subscription("billing", ["orders"], repair=True)
    async with subscribe(broker) as deliveries:
        delivery = await receive(deliveries)
        assert not delivery.is_revoked

    assert delivery.is_revoked
    assert "in any order" in problems[0].problem
    assert all(problem.advisory for problem in problems)
    assert not broker.features.ordered_by_key
    assert await broker.diagnose() == await broker.dead_letters() == []


async def test_dead_letters_have_their_own_queue_and_theirs_is_never_dropped(sqs):
    create(sqs, "billing-dead.fifo", "theirs")
    broker = await reader(sqs, create(sqs, "billing.fifo", "1"), broker_retries=True)

    async with subscribe(broker) as deliveries:
        rejected = await receive(deliveries)
        await rejected.reject("failed")
        assert await broker.replay_dead("billing") == 1
        assert (await receive(deliveries)).message == rejected.message

    for operator in (broker, await sqs.broker(queues=())):
        with pytest.raises(InvalidOperation):
            await operator.drop_group("billing")


async def test_a_missing_queue_is_not_created(sqs):
    broker = await reader(sqs, f"{sqs.prefix}typo")

    with pytest.raises(TopologyMissing, match=r"correct Source\(queue="):
        await broker.apply_topology(GROUPS)


@pytest.mark.soak
@pytest.mark.parametrize("may_list", [True, False])
async def test_a_dropped_topic_is_reported_and_unsubscribed(sns, may_list):
    broker = await sns.broker()
    assert {part.state for part in await broker.inspect_topology(GROUPS)} == {"missing"}
    await broker.apply_topology({"billing": ["orders", "refunds"]})
    await publish(broker, message("a", topic="refunds"))
    other_topics = [] if may_list else ["refunds"]
    if not may_list:
        sns.before["ListSubscriptions"] = error("AuthorizationError", 403)

    *needed, unused = await broker.inspect_topology(GROUPS, other_topics=other_topics)
    await broker.remove_unused(GROUPS, other_topics=other_topics)

    assert {part.state for part in needed} == {"found"}
    assert (unused.state, unused.name.split()[0]) == ("unused", f"{sns.prefix}refunds.fifo")
    assert await broker.inspect_topology(GROUPS, other_topics=other_topics) == needed
    assert [queue.ready for queue in await broker.queues()] == [1]


@pytest.mark.parametrize(
    ("source", "reason"),
    [
        (Source(start="latest"), "does not apply to SQS"),
        (Source(queue="orders", topics=["a"]), "leave out"),
        (Source(queue="arn:aws:sqs:us-east-1:1:orders"), "not its ARN"),
        (Source(queue="https://sqs.eu-west-1.amazonaws.com/1/orders"), "use sqs://eu-west-1"),
    ],
)
def test_an_unusable_source_is_refused(source, reason):
    with pytest.raises(SettingsError, match=reason):
        SqsBroker("sqs://us-east-1").set_source("billing", source, broker_retries=False)
