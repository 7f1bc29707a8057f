"""Queues and exchanges that others own are used as they are."""

from contextlib import AsyncExitStack
from datetime import timedelta
from unittest.mock import Mock

import pytest
from pamqp import commands

import postroom
from postroom.brokers.rabbitmq import RabbitmqBroker, frames
from postroom.errors import BrokerUnavailable, SettingsError, TopologyMissing
from tests.brokers.rabbitmq.fixtures import (
    clients,
    count,
    do,
    exchange,
    message,
    old_consumer,
    outcome,
    put,
    receive,
    restricted,
    set_policy,
)
from tests.support.waiting import until

__all__ = ["exchange"]

QUORUM = {"x-queue-type": "quorum"}
SINGLE = {"x-single-active-consumer": True}
LAYOUTS = pytest.mark.parametrize(
    "arguments",
    [
        pytest.param({}, id="classic"),
        pytest.param(QUORUM, id="quorum"),
        pytest.param(SINGLE, id="classic-single", marks=pytest.mark.soak),
        pytest.param(QUORUM | SINGLE, id="quorum-single", marks=pytest.mark.soak),
    ],
)


@pytest.fixture
def theirs(exchange):
    """A name for the other team's queue or exchange."""
    return f"theirs-{exchange}"


@pytest.fixture
def management(rabbit):
    return rabbit.server.partition("management=")[2] or "15672"


@pytest.fixture
async def connect(rabbit, exchange, monkeypatch):
    """Opens a broker whose group `billing` has a source with these fields."""
    async with clients(rabbit.url, exchange=exchange, queue_type="classic") as client:

        async def opened(source=None, *, broker_retries=False, **options):
            broker = client(**options)
            if source is not None:
                monkeypatch.setattr("postroom.brokers.rabbitmq.foreign_queue._POLL_SECONDS", 0.02)
                broker.set_source(
                    "billing", postroom.Source(**source), broker_retries=broker_retries
                )
            await broker.open()
            return broker

        yield opened


async def fill(rabbit, queue, size, arguments=None):
    await do(rabbit.url, commands.Queue.Declare(queue=queue, durable=True, arguments=arguments))
    for number in range(size):
        await put(rabbit.url, "", queue, b"%d" % number)


async def declare(rabbit, name, kind):
    await do(rabbit.url, commands.Exchange.Declare(exchange=name, exchange_type=kind))


def subscribe(broker, prefetch=10):
    return broker.subscribe(["a"], group="billing", prefetch=prefetch)


async def handle(deliveries, size):
    numbers = []
    for _ in range(size):
        delivery = await receive(deliveries)
        numbers.append(int(delivery.message.payload))
        await delivery.ack()
    return numbers


@pytest.mark.parametrize("built_in", [False, True], ids=["transient", "amq.topic"])
async def test_the_url_names_an_existing_topic_exchange(connect, rabbit, theirs, built_in):
    await declare(rabbit, theirs, "topic")
    name = "amq.topic" if built_in else theirs
    broker = await connect(exchange=name)

    await broker.apply_topology({"billing": ["loan.*"], "audit": ["loan.#"]})
    await put(rabbit.url, name, "book.added", b"0")
    await put(rabbit.url, name, "loan.opened", b"1")

    assert await broker.check_subscription("billing", ["loan.*"], repair=False) == []
    async with subscribe(broker) as deliveries:
        assert await handle(deliveries, 1) == [1]


async def test_a_pattern_on_a_direct_exchange_is_reported(connect):
    broker = await connect()
    await broker.apply_topology({"billing": ["loan.*"]})

    [problem] = await broker.check_subscription("billing", ["loan.*"], repair=True)

    assert "loan.* cannot match" in problem.problem
    assert not problem.advisory


@pytest.mark.parametrize("partitions", [None, pytest.param(2, marks=pytest.mark.soak)])
async def test_one_group_reads_exchanges_of_every_kind(
    connect, rabbit, theirs, management, partitions
):
    keys = {"direct": ["a"], "topic": ["*"], "fanout": [], "headers": {"region": "eu"}}
    for kind in keys:
        await declare(rabbit, theirs + kind, kind)
    source = {"exchanges": {theirs + kind: keys[kind] for kind in keys}}
    broker = await connect(source, management=management, partitions=partitions)

    await broker.apply_topology({"billing": ["unused"]})
    await put(rabbit.url, theirs + "headers", "a", b"9")
    headers = {b"region": frames.text_value("eu")}
    for number, kind in enumerate(keys):
        await put(rabbit.url, theirs + kind, "a", b"%d" % number, headers=headers)

    problems = await broker.check_subscription("billing", ["unused"], repair=False)
    assert [problem.advisory and "transient" in problem.problem for problem in problems] == [
        True
    ] * 4
    parts = await broker.inspect_topology({"billing": ["unused"]})
    assert {part.state for part in parts} == {"found"}
    async with subscribe(broker) as deliveries:
        assert await handle(deliveries, 4) == [0, 1, 2, 3]


@pytest.mark.parametrize("field", ["queue", "exchanges"])
async def test_a_missing_foreign_part_is_not_created(connect, theirs, field):
    broker = await connect({field: theirs if field == "queue" else [theirs]})

    with pytest.raises(TopologyMissing, match="have its owner create it"):
        await broker.apply_topology({"billing": ["a"]})

    parts = await broker.inspect_topology({"billing": ["a"]})
    assert [(part.name, part.state) for part in parts if part.foreign] == [(theirs, "missing")]


async def test_the_advice_for_a_missing_queue_says_how_to_create_it(connect, theirs):
    broker = await connect({"queue": theirs})

    with pytest.raises(TopologyMissing, match=r"exchanges=.+amq\.default.+--apply"):
        await broker.apply_topology({"billing": ["a"]})

    [queue] = await broker.inspect_topology({"billing": ["a"]})
    assert "amq.default" in queue.warning


@pytest.mark.parametrize("name", ["amq.default", ""])
@pytest.mark.parametrize("existing", [None, QUORUM], ids=["missing", "quorum"])
async def test_a_queue_without_bindings_is_created_as_its_producers_declare_it(
    connect, rabbit, theirs, management, name, existing
):
    if existing:
        await fill(rabbit, theirs, 0, existing)
    broker = await connect({"queue": theirs, "exchanges": [name]}, management=management)

    await broker.apply_topology({"billing": ["a"]})

    assert await count(rabbit.url, theirs) == 0
    await fill(rabbit, theirs, 2, existing)  # RabbitMQ refuses a declaration with other arguments
    parts = await broker.inspect_topology({"billing": ["a"]})
    assert [(part.name, part.state) for part in parts] == [(theirs, "found")]
    problems = await broker.check_subscription("billing", ["a"], repair=True)
    assert [problem for problem in problems if not problem.advisory] == []
    async with subscribe(broker) as deliveries:
        assert await handle(deliveries, 2) == [0, 1]


@pytest.mark.parametrize("name", ["amq.default", ""])
def test_the_default_exchange_needs_the_name_of_a_queue(name):
    source = postroom.Source(exchanges=[name])

    with pytest.raises(SettingsError, match=r"Source\(queue="):
        RabbitmqBroker().set_source("billing", source, broker_retries=False)


async def test_a_recreated_exchange_is_bound_again(connect, rabbit, theirs, exchange):
    await declare(rabbit, theirs, "direct")
    broker = await connect({"exchanges": [theirs]})
    await broker.apply_topology({"billing": ["a"]})
    await do(rabbit.url, commands.Exchange.Delete(exchange=theirs))

    with pytest.raises(TopologyMissing, match=theirs):
        await broker.check_subscription("billing", ["a"], repair=True)
    await declare(rabbit, theirs, "direct")
    await broker.check_subscription("billing", ["a"], repair=True)
    await put(rabbit.url, theirs, "a", b"0")

    assert await count(rabbit.url, f"{exchange}.billing") == 1


@pytest.mark.parametrize("exists", [False, True])
async def test_a_named_queue_is_bound_and_never_removed(connect, rabbit, theirs, exists):
    await declare(rabbit, theirs, "topic")
    if exists:
        await fill(rabbit, theirs, 0, {"x-max-length": 50})
    broker = await connect({"queue": theirs, "exchanges": [theirs]})

    await broker.apply_topology({"billing": ["a"]})
    await broker.remove_unused({"billing": ["b"]}, other_topics=["a"])
    await broker.drop_group("billing", ["a"])
    await broker.drop_group("billing")
    await put(rabbit.url, theirs, "a", b"0")

    assert await count(rabbit.url, theirs) == 1


@LAYOUTS
async def test_readers_take_over_one_at_a_time_and_in_order(
    connect, rabbit, theirs, arguments, caplog
):
    await fill(rabbit, theirs, 9, arguments)
    with restricted(rabbit, read=f"^{theirs}$") as url:
        first, second = [await connect({"queue": theirs}, url=url) for _ in range(2)]
        async with AsyncExitStack() as stack:
            async with old_consumer(rabbit.url, theirs, prefetch=6) as old:
                await old.deliveries.get()
                active = await stack.enter_async_context(subscribe(first, 2))
                await until(lambda: f"standing by, because queue {theirs}" in caplog.text)
            assert (await receive(active)).message.payload == b"0"
            standby = await stack.enter_async_context(subscribe(second, 2))
            [queue] = await second.queues()
            # A quorum queue also counts the consumers that the active one has replaced.
            assert queue.consumers in ({1, 3} if "x-queue-type" in arguments else {1})
            assert standby.is_standing_by

            (await first._connect()).abort("cut by the test")

            assert await handle(standby, 9) == list(range(9))
    assert "out of order" not in caplog.text


@pytest.mark.parametrize("by_url", [False, True])
async def test_a_queue_can_be_shared(connect, rabbit, theirs, by_url):
    await fill(rabbit, theirs, 2)
    broker = await connect({"queue": theirs}, single_active_consumer=not by_url)
    broker.set_ordered("billing", ordered=by_url)

    async with old_consumer(rabbit.url, theirs, prefetch=1), subscribe(broker) as deliveries:
        assert await handle(deliveries, 1) == [1]


async def test_a_consumer_that_joins_a_quorum_queue_is_reported(connect, rabbit, theirs, caplog):
    await fill(rabbit, theirs, 0, QUORUM)
    broker = await connect({"queue": theirs})

    async with subscribe(broker), old_consumer(rabbit.url, theirs, prefetch=1):
        assert await until(lambda: "another consumer has joined" in caplog.text)


async def test_the_exchange_is_needed_only_to_publish(connect, theirs):
    broker = await connect({"queue": theirs})
    await broker.ping()

    await outcome(broker, message("a"))

    with pytest.raises(TopologyMissing):
        await broker.ping()


async def test_a_message_that_cannot_be_dead_lettered_stays(connect, rabbit, theirs):
    await fill(rabbit, theirs, 1)
    broker = await connect({"queue": theirs})

    async with subscribe(broker) as deliveries:
        delivery = await receive(deliveries)
        with pytest.raises(BrokerUnavailable, match=r"billing\.dead"):
            await delivery.reject("unusable")
        with pytest.raises(BrokerUnavailable, match="create the durable queue"):
            await delivery.retry(timedelta(0), "unusable")

    async with subscribe(broker) as deliveries:
        assert await handle(deliveries, 1) == [0]


async def test_malformed_properties_do_not_drop_a_message(connect, rabbit, theirs, monkeypatch):
    await fill(rabbit, theirs, 1)
    broker = await connect({"queue": theirs})
    results = [frames.Malformed("unreadable"), frames.read_header(frames.NO_PROPERTIES)]
    monkeypatch.setattr(frames, "read_header", Mock(side_effect=results))

    async with subscribe(broker) as deliveries:
        assert await handle(deliveries, 1) == [0]


async def test_the_broker_retries_and_replays_for_a_named_queue(connect, rabbit, theirs):
    await fill(rabbit, theirs, 1)
    broker = await connect({"queue": theirs}, broker_retries=True)
    with pytest.raises(TopologyMissing, match="--apply"):
        await subscribe(broker).__aenter__()
    await broker.apply_topology({"billing": ["a"]})

    async with subscribe(broker) as deliveries:
        await (await receive(deliveries)).retry(timedelta(0), "busy")
        retried = await receive(deliveries)
        await retried.reject("broken")

        assert (retried.attempt, await broker.replay_dead("billing")) == (2, 1)
        assert await handle(deliveries, 1) == [0]


async def test_weak_settings_are_reported_or_called_unknown(connect, rabbit, theirs, management):
    arguments = {"x-message-ttl": 60_000, "x-max-length": 9, "x-max-priority": 3}
    await do(
        rabbit.url, commands.Queue.Declare(queue=theirs, auto_delete=True, arguments=arguments)
    )
    plain = await connect({"queue": theirs})
    managed = await connect({"queue": theirs}, management=management)

    [unknown] = await plain.check_subscription("billing", ["a"], repair=True)
    problems = await managed.check_subscription("billing", ["a"], repair=True)

    assert "cannot tell" in unknown.problem
    assert all(problem.advisory for problem in (unknown, *problems))
    settings = ["transient", "auto-delete", "message-ttl=60000", "max-length=9", "max-priority=3"]
    assert [problem.problem.partition(":")[0].split()[-1] for problem in problems] == settings


@pytest.mark.soak
async def test_a_weak_policy_is_reported(connect, rabbit, theirs, management):
    set_policy(rabbit, theirs, {"delivery-limit": 3})
    await fill(rabbit, theirs, 0, QUORUM)
    broker = await connect({"queue": theirs}, management=management)

    async def is_reported():
        return "delivery-limit=3" in str(
            await broker.check_subscription("billing", [], repair=False)
        )

    assert await until(is_reported)


@LAYOUTS
async def test_a_sample_consumes_nothing(connect, rabbit, theirs, arguments):
    await fill(rabbit, theirs, 4, arguments)
    broker = await connect({"queue": theirs})

    samples = await broker.sample(["a"], group="billing", limit=3)

    assert [sample.message.payload for sample in samples] == [b"0", b"1", b"2"]
    assert "requeued" in broker.sampling_risk("billing")
    async with subscribe(broker) as deliveries:
        assert await handle(deliveries, 4) == [0, 1, 2, 3]


async def test_a_sample_beside_an_exclusive_consumer(connect, rabbit, theirs):
    await fill(rabbit, theirs, 2)
    broker = await connect({"queue": theirs})

    async with subscribe(broker, 1):
        [sample] = await broker.sample(["a"], group="billing", limit=3)

    assert sample.message.payload == b"1"


@pytest.mark.parametrize("is_listed", [False, True])
async def test_pruning_keeps_bindings_made_by_hand(
    connect, rabbit, theirs, exchange, management, is_listed
):
    await declare(rabbit, theirs, "topic")
    broker = await connect({"exchanges": [theirs]}, management=management if is_listed else None)
    await broker.apply_topology({"billing": ["a", "loan.*"]})
    queue = f"{exchange}.billing"
    await do(rabbit.url, commands.Queue.Bind(queue=queue, exchange=theirs, routing_key="manual"))
    stored = [] if is_listed else ["loan.opened", "manual"]

    parts = await broker.inspect_topology({"billing": ["a"]}, other_topics=stored)
    await broker.remove_unused({"billing": ["a"]}, other_topics=stored)
    for number, key in enumerate(["loan.opened", "manual", "a"]):
        await put(rabbit.url, theirs, key, b"%d" % number)

    assert [part.detail for part in parts if part.state == "unused"] == ["loan.*"]
    async with subscribe(broker) as deliveries:
        assert await handle(deliveries, 2) == [1, 2]


@pytest.mark.parametrize(
    ("source", "reason"),
    [
        ({"stream": "orders"}, "does not apply to RabbitMQ"),
        ({"exchanges": [""]}, "default exchange"),
        ({"queue": "q" * 300}, "unusable name"),
        ({"queue": "taken"}, "both read"),
    ],
)
def test_an_unusable_source_is_refused(source, reason):
    broker = RabbitmqBroker()
    broker.set_source("audit", postroom.Source(queue="taken"), broker_retries=False)

    with pytest.raises(SettingsError, match=reason):
        broker.set_source("billing", postroom.Source(**source), broker_retries=False)


def test_a_named_queue_cannot_be_partitioned():
    source = postroom.Source(queue="orders")
    with pytest.raises(SettingsError, match="cannot be partitioned"):
        RabbitmqBroker(partitions=2).set_source("billing", source, broker_retries=False)
