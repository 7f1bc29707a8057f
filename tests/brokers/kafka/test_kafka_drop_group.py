"""Deleting a consumer group and its dead-letter topic."""

import pytest

from postroom.broker import HasDeadLetters, Source
from postroom.errors import InvalidOperation
from tests.brokers.kafka.fixtures import committed, everything, make_topic, message, outcome, put
from tests.support.waiting import until


@pytest.fixture
async def broker(kafka_client):
    made = kafka_client(partitions=1)
    await made.open()
    return made


@pytest.fixture
async def topic(broker, log):
    """A topic in which `billing` has rejected one message, and has not read two."""
    name = f"{log.prefix}orders"
    await broker.apply_topology({"billing": [name]})
    await outcome(broker, message("first", topic=name))
    async with broker.subscribe([name], group="billing", prefetch=1) as deliveries:
        await (await anext(deliveries)).reject("no such customer")
    await outcome(broker, message("second", topic=name), message("third", topic=name))
    return name


async def exists(broker, topic):
    parts = await broker.inspect_topology({"other": [topic]})
    return parts[0].state == "found"


async def test_a_group_is_deleted_with_its_dead_letters_but_not_its_topic(broker, log, topic):
    async def has_no_dead_letter_topic():
        return not await exists(broker, f"{log.prefix}billing.dead")

    dropped = await broker.drop_group("billing")

    await until(has_no_dead_letter_topic)
    assert dropped == 3
    assert await broker.backlog({"billing": []}) == []
    assert len(everything(log.servers, topic)) == 3
    assert await broker.drop_group("billing") == 0
    assert not isinstance(broker, HasDeadLetters)


@pytest.mark.usefixtures("topic")
async def test_a_second_run_deletes_the_dead_letters_that_the_first_has_left(broker, log):
    await broker._admin().delete("group", f"{log.prefix}billing")

    assert await broker.drop_group("billing") == 1


async def test_a_group_with_a_member_is_refused(broker, log, topic):
    async with broker.subscribe([topic], group="billing", prefetch=1):
        with pytest.raises(InvalidOperation, match="still has members") as raised:
            await broker.drop_group("billing")

    assert "session_timeout" in raised.value.fix
    assert committed(log.servers, f"{log.prefix}billing", topic) == 1
    assert await exists(broker, f"{log.prefix}billing.dead")


async def test_nothing_is_deleted_for_some_topics_or_for_another_teams_group(broker, log, topic):
    assert await broker.drop_group("billing", [topic]) == 0
    broker.set_source("billing", Source(group=f"{log.prefix}billing"), broker_retries=True)
    with pytest.raises(InvalidOperation, match="belongs to another application"):
        await broker.drop_group("billing")

    assert committed(log.servers, f"{log.prefix}billing", topic) == 1
    assert await exists(broker, f"{log.prefix}billing.dead")


@pytest.mark.parametrize("kind", ["with records", "empty", "named by a source"])
async def test_an_ordinary_topic_with_the_dead_letter_topics_name_is_kept(broker, log, kind):
    config = {} if kind == "empty" else {"retention.ms": "-1"}
    name = make_topic(log.servers, f"{log.prefix}sensor.dead", config=config)
    if kind == "with records":
        put(log.servers, name, b"{}")
    elif kind == "named by a source":
        broker.set_source("alarms", Source(topics=[name]), broker_retries=False)

    assert await broker.drop_group("sensor") == 0
    assert await exists(broker, name)
