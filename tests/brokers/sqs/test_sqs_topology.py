"""What `topology` creates, and what `doctor` finds."""

import json
import re
import threading
from datetime import timedelta
from pathlib import Path

import pytest

from postroom import Postroom, events
from postroom.brokers import sqs as driver
from postroom.brokers.sqs import SqsBroker, policy
from postroom.cli.counters import EventCounter
from postroom.cli.outbox_runs import consume_outbox, empty_outbox
from postroom.cli.run_until import RunUntil
from postroom.errors import BrokerUnavailable, InvalidOperation, SettingsError
from postroom.testing.conformance.broker_stage import drain
from tests.brokers.sqs.fixtures import cut, error, message, on_calls, publish, subscribe

QUEUE, TOPIC = "arn:aws:sqs:r:111:billing", "arn:aws:sns:r:111:orders"


async def findings(broker, topics=("orders",), *, repair=False):
    problems = await broker.check_subscription("billing", topics, repair=repair)
    return "\n".join(
        f"{'warning' if item.advisory else 'problem'}: {item.problem}; {item.fix}"
        for item in (*problems, *await broker.diagnose())
    )


def test_the_names_are_stable():
    broker = SqsBroker("sqs://eu-west-1", prefix="prod-", queues=["jobs.fifo"])

    parts = broker.topology({"billing@acme": ["shop.order-placed"]})

    assert [f"{part.kind} {part.name}" for part in parts] == [
        "queue prod-billing-acme-7132cf7f9b.fifo",
        "queue prod-billing-acme-7132cf7f9b-dead.fifo",
        "queue prod-billing-acme-7132cf7f9b-lock.fifo",
        "queue policy prod-billing-acme-7132cf7f9b.fifo",
        "topic prod-shop-order-placed-1a511f493a.fifo",
        "subscription prod-shop-order-placed-1a511f493a.fifo -> prod-billing-acme-7132cf7f9b.fifo",
        "queue prod-jobs.fifo",
    ]


def test_different_groups_get_different_valid_queues():
    groups = ["a.b", "a-b", "a_b", "a", "A", "a-dead", "a-lock", "ü", "ö", "x" * 70, "x" * 71]

    parts = SqsBroker("sqs://eu-west-1").topology({group: ["orders"] for group in groups})

    names = {part.name for part in parts if part.kind == "queue"}
    assert len(names) == 3 * len(groups)
    assert all(re.fullmatch(r"[A-Za-z0-9_-]{1,75}\.fifo", name) for name in names)


@pytest.mark.parametrize("groups", [{"a": ["jobs"], "b": ["jobs"]}, {"jobs": ["jobs", "orders"]}])
def test_a_shared_queue_is_refused(groups):
    with pytest.raises(ValueError, match=r"queue jobs\.fifo"):
        SqsBroker("sqs://eu-west-1", queues=["jobs"]).topology(groups)


async def test_a_new_topology_has_no_findings_and_is_applied_once(sns):
    broker = await sns.broker("billing")
    sns.requests.clear()

    await broker.apply_topology({"billing": ["orders"]})

    assert await findings(broker) == ""
    assert await broker.kept_for(["orders"]) == timedelta(days=14)
    assert await broker.message_limit() == 196_608
    assert all(operation.startswith(("Get", "List")) for operation in sns.requests)


async def test_settings_that_lose_or_reorder_messages_are_found(sns):
    broker = await sns.broker("billing")
    target = sns.attributes("billing-dead.fifo")["QueueArn"]
    redrive = json.dumps({"deadLetterTargetArn": target, "maxReceiveCount": 5})
    cases = [
        ("MessageRetentionPeriod", "345600", "warning: .* deletes messages that have waited"),
        ("MessageRetentionPeriod", "3600", "problem: .* deletes messages that have waited"),
        ("RedrivePolicy", redrive, "problem: .* after 5 receives.* overtake"),
        ("KmsMasterKeyId", "alias/aws/sqs", "problem: .* encrypted"),
        ("MaximumMessageSize", "1024", "problem: .* takes 1024 bytes"),
        ("Policy", policy.with_statement("", QUEUE, TOPIC), "problem: the policy .* refuses"),
    ]

    for name, value, expected in cases:
        sns.configure("billing.fifo", **{name: value})
        assert re.search(expected, await findings(broker))


async def test_a_producer_finds_topics_that_deliver_nothing(sns):
    await sns.broker("billing", topics=["orders", "unread"])
    sns.sns.unsubscribe(SubscriptionArn=sns.subscription("unread.fifo"))
    sns.configure("billing.fifo", Policy=policy.with_statement("", QUEUE, TOPIC))
    producer = await sns.broker()
    producer.know_topics(["orders", "unread", "missing"], group=None)

    problems = [item.problem.replace(sns.prefix, "") for item in await producer.diagnose()]

    assert [problem.partition(",")[0] for problem in problems] == [
        "topic missing.fifo does not exist",
        "topic unread.fifo has no subscription",
        "the policy of queue billing.fifo refuses orders.fifo",
    ]


async def test_applying_keeps_the_other_statements_of_a_policy(sns):
    broker = await sns.broker("billing")
    foreign = policy.with_statement("", QUEUE, TOPIC)
    sns.configure("billing.fifo", Policy=foreign)

    await broker.apply_topology({"billing": ["orders"]})

    statements = json.loads(sns.attributes("billing.fifo")["Policy"])["Statement"]
    assert statements[:1] == json.loads(foreign)["Statement"]
    assert await findings(broker) == ""


async def test_a_consumer_adds_a_new_topic_or_reports_it(sns):
    broker, topics = await sns.broker("billing"), ["orders", "new"]
    sns.before["Subscribe"] = error("AuthorizationError", 403)

    assert "is not subscribed" in await findings(broker, topics, repair=True)
    sns.before.clear()
    assert await findings(broker, topics, repair=True) == ""


async def test_a_running_consumer_notices_changes_and_keeps_the_policy(sns, monkeypatch, caplog):
    monkeypatch.setattr("postroom.brokers.sqs.broker._RECHECK_AFTER", 0.01)
    broker, refusing = await sns.broker("billing"), policy.with_statement("", QUEUE, TOPIC)
    assert await findings(broker, repair=True) == ""
    async with subscribe(broker) as deliveries:
        sns.sns.unsubscribe(SubscriptionArn=sns.subscription("orders.fifo"))
        sns.configure("billing.fifo", Policy=refusing)

        with pytest.raises(BrokerUnavailable, match="has changed"):
            await drain(deliveries, 1)

    assert re.fullmatch("problem: the policy .* refuses .*", await findings(broker, repair=True))
    assert re.search("repaired: .* not subscribed", caplog.text)
    assert sns.attributes("billing.fifo")["Policy"] == refusing


@pytest.mark.soak_cases("run")
@pytest.mark.parametrize("command", ["consume", "run"])
async def test_a_run_until_empty_reports_why_the_queue_is_empty(sns, tmp_path, command):
    broker, seen = await sns.broker("billing"), []
    sns.configure("billing.fifo", Policy=policy.with_statement("", QUEUE, TOPIC))
    # The consumer's checks end only after the queue was found empty twice.
    listed_again = threading.Event()
    sns.before["ListQueues"] = on_calls({3}, lambda _: listed_again.set())
    sns.before["GetSubscriptionAttributes"] = lambda _: None if listed_again.wait(30) else cut(_)
    app = Postroom.from_url(f"sqlite:///{tmp_path}/shop.db", broker=broker, observers=[seen.append])
    consumer, until = app.consumer("billing"), RunUntil(None, until_empty=True)
    consumer.on("orders")(lambda _event: None)

    async with app:
        await app.store.migrate()
        if command == "consume":
            await consume_outbox(app, [consumer], until, until_empty=True)
        else:
            await empty_outbox(app, [consumer], until, EventCounter())

    assert any("refuses" in event.problem for event in seen if isinstance(event, events.Warned))


async def test_a_filter_for_an_unknown_group_is_reported(sns):
    broker = await sns.broker("billing", filters={"biling": {"postroom-type": ["a"]}})

    assert "names the group biling" in await findings(broker)


async def test_a_consumer_works_with_only_the_rights_to_receive(sns, caplog):
    await publish(await sns.broker("billing"), message("a"))
    for operation in ("ListQueueTags", "ListQueues", "GetQueueAttributes"):
        sns.before[operation] = error("AccessDenied", 403)
    broker = await sns.broker()

    assert not await broker.check_subscription("billing", ["orders"], repair=True)
    assert "not fully checked" in caplog.text
    async with subscribe(broker) as deliveries:
        assert await drain(deliveries, 1) == ["a"]


async def test_filters_are_created_and_compared(sns):
    filters = {"billing": {"region": ["eu"]}}
    broker = await sns.broker("billing", "audit", filters=filters, attributes=["region"])

    await publish(broker, *(message(name, headers={"region": name}) for name in ("us", "eu")))

    assert {queue.group: queue.ready for queue in await broker.queues()} == {
        "billing": 1,
        "audit": 2,
    }
    assert await findings(broker) == ""
    unaware = await findings(await sns.broker())
    assert re.search(r"warning: .* filter policy .*\nproblem: .* attributes=region", unaware)


async def test_a_header_that_filters_compare_with_numbers_is_sent_as_one(sns):
    filters = {"billing": {"cents": [{"numeric": [">", 100]}]}}
    broker = await sns.broker("billing", filters=filters, attributes=["cents"])

    await publish(broker, *(message(text, headers={"cents": text}) for text in ("990", "5", "x")))

    assert [queue.ready for queue in await broker.queues()] == [1]
    assert await findings(broker) == ""


@pytest.mark.soak
@pytest.mark.parametrize(
    ("filter_policy", "scope", "expected"),
    [
        ({"cents": [{"numeric": [">", 100]}]}, "MessageAttributes", "cannot match the String"),
        ({"cents": ["1", 2]}, "MessageAttributes", "with 2, which cannot"),
        ({"cents": [True]}, "MessageAttributes", "cannot match"),
        ({"cents": [None]}, "MessageAttributes", "cannot match"),
        ({"cents": [""]}, "MessageAttributes", "cannot match"),
        ({"$or": [{"cents": ["1"]}, {"tier": ["a"]}]}, "MessageAttributes", "does not send"),
        ({"postroom-type": ["a"]}, "MessageBody", "filters on the body"),
    ],
)
async def test_both_sides_find_a_filter_that_cannot_match(sns, filter_policy, scope, expected):
    consumer = await sns.broker("billing", attributes=["cents"])
    producer = await sns.broker(attributes=["cents"])
    producer.know_topics(["orders"], group=None)
    settings = {"FilterPolicy": json.dumps(filter_policy), "FilterPolicyScope": scope}
    sns.after["GetSubscriptionAttributes"] = lambda reply: reply["Attributes"].update(settings)

    assert re.search(f"problem: .*{expected}", await findings(consumer, repair=True))
    [problem] = await producer.diagnose()
    assert expected in problem.problem
    assert not problem.advisory


async def test_a_resource_of_the_other_type_is_refused(sns):
    await sns.broker("billing", fifo=False)

    with pytest.raises(SettingsError, match="billing exists as a standard queue: add"):
        await sns.broker("billing")
    with pytest.raises(SettingsError, match="orders exists as a standard topic: add"):
        await sns.broker("audit")
    await sns.broker("audit", fifo=False)


async def test_only_an_own_group_is_dropped(sns):
    await publish(await sns.broker("billing", "audit"), message("a"))
    await sns.broker("billing", prefix=f"{sns.prefix}staging-")
    sns.sqs.create_queue(QueueName=f"{sns.prefix}foreign.fifo", Attributes={"FifoQueue": "true"})
    operator = await sns.broker()

    assert await operator.drop_group("billing") == 1
    with pytest.raises(InvalidOperation, match="did not create"):
        await operator.drop_group("foreign")
    assert [queue.group for queue in await operator.queues()] == ["audit"]
    operator.know_topics(["orders"], group=None)
    assert not await operator.diagnose()


@pytest.mark.parametrize(
    ("changes", "admitted"),
    [
        ([], False),
        ([{}], True),
        ([{"Principal": {"AWS": "*"}, "Action": ["SQS:*"], "Resource": [QUEUE]}], True),
        ([{"Principal": {"AWS": "arn:aws:iam::111:root"}}], False),
        ([{"Action": "sqs:ReceiveMessage"}], False),
        ([{"Resource": f"{QUEUE}-other"}], False),
        ([{"Condition": {"ArnEquals": {"AWS:SourceArn": ["other", TOPIC]}}}], True),
        ([{"Condition": {"StringEquals": {"aws:SourceArn": "arn:aws:sns:r:111:*"}}}], False),
        ([{"Condition": {"StringEquals": {"aws:SourceAccount": "222"}}}], False),
        ([{"Condition": {"StringEquals": {"aws:SourceOrgID": "o-1"}}}], None),
        ([{}, {"Effect": "Deny", "Condition": {"Bool": {"aws:SecureTransport": False}}}], True),
        ([{}, {"Effect": "Deny", "Condition": {"ArnNotLike": {"aws:SourceArn": "x*"}}}], False),
        ([{}, {"Effect": "Deny", "NotPrincipal": "x"}], None),
        ([{"Condition": 1}], None),
    ],
)
def test_policies(changes, admitted):
    allow = {"Effect": "Allow", "Principal": "*", "Action": "sqs:SendMessage"}
    document = json.dumps({"Statement": [allow | change for change in changes]})

    assert policy.admits(document, QUEUE, TOPIC) is admitted


def test_the_page_lists_every_action():
    source = "".join(path.read_text() for path in Path(driver.__file__).parent.glob("*.py"))
    page = (Path(__file__).parents[3] / "docs/drivers/sqs.md").read_text()

    used = set(re.findall(r'"(s[nqt]s:[A-Z]\w+?)(?:Batch)?"', source))

    assert used - set(re.findall(r"`(s[nqt]s:\w+)`", page)) == set()
