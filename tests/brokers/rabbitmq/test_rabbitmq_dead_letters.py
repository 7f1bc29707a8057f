"""Reading RabbitMQ's dead letters neither deletes nor reorders them."""

import asyncio

import pytest
from pamqp import commands

from postroom.brokers.rabbitmq import frames
from postroom.brokers.rabbitmq.channel import Channel
from postroom.brokers.rabbitmq.frames import number_value, short, text_value
from postroom.errors import BrokerUnavailable
from tests.brokers.rabbitmq.fixtures import (
    SOON,
    TOPIC,
    broker,
    client,
    count,
    do,
    exchange,
    message,
    outcome,
    put,
    raw,
    receive,
    restricted,
    set_policy,
)
from tests.brokers.replaying import replay_billing
from tests.support.waiting import until

__all__ = ["broker", "client", "exchange"]


@pytest.fixture
def queue_type():
    return "quorum"


@pytest.fixture
def dead(rabbit, exchange):
    """The name of a dead-letter queue that deletes a message at its first requeue."""
    name = f"{exchange}.billing.dead"
    set_policy(rabbit, name, {"delivery-limit": 0})
    return name


async def bury(broker, number):
    ids = [str(each) for each in range(number)]
    await outcome(broker, *(message(each, key="k") for each in ids))
    async with broker.subscribe([TOPIC], group="billing", prefetch=number) as box:
        for _ in ids:
            await (await receive(box)).reject("poison")
    return ids


async def listed(broker):
    return [one.message.id for one in await broker.dead_letters("billing", limit=10_000)]


async def test_a_delivery_limit_deletes_nothing_that_is_read(dead, broker, rabbit):
    await bury(broker, 4)
    letters = await broker.dead_letters("billing")

    for _ in range(22):
        assert await broker.dead_letters("billing", limit=1) == letters[:1]
    assert await broker.replay_dead("billing", [letters[2].position]) == 1
    assert await broker.discard_dead("billing", [letters[1].position]) == 1
    assert await broker.drop_group("billing", ["other"]) == 0

    assert await broker.dead_letters("billing") == [letters[0], letters[3]]
    assert await count(rabbit.url, dead) == 2


@pytest.mark.soak_cases("classic")
@pytest.mark.parametrize("queue_type", ["classic", "quorum"])
async def test_replay_is_oldest_first_after_a_preview(broker):
    ids = await bury(broker, 250)

    assert await replay_billing(broker, limit=1000, dry_run=True) == 250
    for _ in range(2):
        assert await replay_billing(broker, limit=125) == 125

    async with broker.subscribe([TOPIC], group="billing", prefetch=250) as box:
        assert [(await receive(box)).message.id for _ in ids] == ids
    assert await listed(broker) == []


async def test_a_shuffled_queue_with_a_duplicate_is_read_oldest_first(dead, broker, rabbit):
    for number in (3, 1, 2, 3, 0):
        headers = dict.fromkeys((b"postroom-died-at", b"postroom-position"), number_value(number))
        fields = {frames.MESSAGE_ID: short(str(number))}
        await put(rabbit.url, "", dead, b"{}", fields=fields, headers=headers)

    assert await broker.discard_dead("billing", limit=1) == 1

    assert await listed(broker) == ["1", "2", "3"]


async def test_letters_from_rabbitmq_itself_keep_order_and_position(dead, broker, rabbit):
    ids = [str(each) for each in range(250)]
    await outcome(broker, *map(message, ids))

    async def all_dead():
        return await count(rabbit.url, dead) == len(ids)

    async with broker.subscribe([TOPIC], group="billing", prefetch=1) as box:
        for _ in ids:
            delivery = await receive(box)
            box.untrack(delivery)
            box.acks.reject(delivery.tag)
        await until(all_dead)

    letters = await broker.dead_letters("billing", limit=1000)

    assert [one.message for one in letters] == [message(each) for each in ids]
    assert await broker.dead_letters("billing", limit=1000) == letters
    assert await broker.replay_dead("billing", [letters[7].position]) == 1


@pytest.mark.usefixtures("dead")
async def test_a_letter_whose_headers_fill_a_frame_survives(broker, rabbit, exchange):
    await put(rabbit.url, exchange, TOPIC, b"{}", headers={b"filler": text_value("x" * 130_950)})
    async with broker.subscribe([TOPIC], group="billing", prefetch=1) as box:
        await (await receive(box)).reject("a reason that does not fit")

    [first] = await until(lambda: broker.dead_letters("billing"))
    [second] = await broker.dead_letters("billing")

    assert second.position == first.position
    assert second.message.headers["filler"] == first.message.headers["filler"]
    assert second.message.with_headers(first.message.headers) == first.message
    assert second.message.broker_fields.properties == {"delivery_mode": 2, "routing_key": TOPIC}


@pytest.mark.parametrize("overflow", ["drop-head", "reject-publish"])
async def test_a_full_queue_loses_nothing(dead, client, rabbit, overflow):
    set_policy(rabbit, dead, {"delivery-limit": 0, "max-length": 120, "overflow": overflow})
    await (broker := client(declare=True)).open()
    await broker.apply_topology({"billing": [TOPIC]})
    # A quorum queue rejects only once it is over its limit.
    ids = await bury(broker, 120 + (overflow == "reject-publish"))

    for _ in range(3):
        assert await listed(broker) == ids


@pytest.mark.usefixtures("dead")
async def test_a_user_who_cannot_put_letters_back_is_refused(broker, client, rabbit):
    ids = await bury(broker, 2)

    with restricted(rabbit, read=".*") as url:
        await (reader := client(url)).open()
        with pytest.raises(BrokerUnavailable, match=r"no permission.*amq\.default"):
            await reader.dead_letters("billing")

    assert await listed(broker) == ids


@pytest.mark.usefixtures("dead")
async def test_a_failed_replay_loses_nothing(broker, rabbit, exchange):
    ids = await bury(broker, 2)
    await do(rabbit.url, commands.Queue.Delete(queue=f"{exchange}.billing"))

    with pytest.raises(BrokerUnavailable):
        await broker.replay_dead("billing")

    assert await listed(broker) == ids


async def cancel_a_read(broker, monkeypatch):
    """List the dead letters, and cancel the call at its first `basic.get`."""
    reading = asyncio.create_task(listed(broker))
    begin = Channel.begin

    def cancel_at_first_get(channel, method):
        if isinstance(method, commands.Basic.Get) and not reading.cancelling():
            reading.cancel()
        return begin(channel, method)

    monkeypatch.setattr(Channel, "begin", cancel_at_first_get)
    with pytest.raises(asyncio.CancelledError):
        await reading


@pytest.mark.usefixtures("dead")
async def test_a_cancelled_read_loses_nothing(broker, monkeypatch):
    ids = await bury(broker, 3)

    await cancel_a_read(broker, monkeypatch)

    assert await listed(broker) == ids


async def test_a_bulk_discard_is_complete(broker):
    await bury(broker, 200)

    assert await broker.discard_dead("billing") == 200

    assert await listed(broker) == []


async def test_a_reader_leaves_only_after_the_queue_has_its_acknowledgements(broker, monkeypatch):
    """RabbitMQ drops those it still buffers when the channel closes, which leaves duplicates."""
    await bury(broker, 100)
    declare = commands.Queue.Declare(queue=broker._names.dead("billing"), passive=True)
    close, seen = Channel.close, []

    async def count_and_close(channel):
        queue = await channel.begin(declare)
        seen.append((queue.message_count, queue.consumer_count))
        await close(channel)

    with monkeypatch.context() as patch:
        patch.setattr(Channel, "close", count_and_close)
        for _ in range(5):
            await listed(broker)

    assert seen == [(100, 0)] * 5


async def test_a_quorum_queue_counts_an_unacknowledged_get_as_a_consumer(dead, broker):
    """The reader relies on this to know when it may leave."""
    await bury(broker, 1)
    channel = await (await broker._connect()).channel()

    await channel.begin(commands.Basic.Get(queue=dead))

    queue = await channel.begin(commands.Queue.Declare(queue=dead, passive=True))
    assert queue.consumer_count == 1


async def bury_within_one_second(rabbit, dead, number):
    """Store letters with equal times and no position, as RabbitMQ itself does."""
    ids = [str(each) for each in range(number)]
    for each in ids:
        await put(rabbit.url, "", dead, b"{}", fields={frames.MESSAGE_ID: short(each)})
    return ids


async def test_a_cancelled_read_keeps_the_order_of_equally_old_letters(
    dead, broker, rabbit, monkeypatch
):
    ids = await bury_within_one_second(rabbit, dead, 5)
    monkeypatch.setattr("postroom.brokers.rabbitmq.dead_letters._BATCH", 2)

    await cancel_a_read(broker, monkeypatch)

    assert await listed(broker) == ids


async def test_a_read_of_the_head_keeps_the_order_of_equally_old_letters(dead, broker, rabbit):
    ids = await bury_within_one_second(rabbit, dead, 5)
    head = [one.position for one in await broker.dead_letters("billing", limit=3)]

    assert await broker.discard_dead("billing", head, limit=1) == 1

    assert await listed(broker) == ids[1:]


async def test_a_retry_that_does_not_fit_a_frame_is_logged(broker, rabbit, exchange, caplog):
    fields, headers = {frames.MESSAGE_ID: short("a")}, {b"filler": text_value("x" * 130_950)}
    await put(rabbit.url, exchange, TOPIC, b"{}", fields=fields, headers=headers)

    async with broker.subscribe([TOPIC], group="billing", prefetch=1) as box:
        await (await receive(box)).retry(SOON, "no stock")

    assert await until(lambda: listed(broker)) == ["a"]
    [warning] = [line for line in caplog.messages if "'a' is dead-lettered" in line]
    assert "frame_max" in warning
    assert "no stock" in warning


async def test_a_letter_too_large_to_replay_is_named(broker, rabbit, exchange, caplog):
    dead = f"{exchange}.billing.dead"
    fields, headers = {frames.MESSAGE_ID: short("a")}, {b"filler": text_value("x" * 131_015)}
    await put(rabbit.url, "", dead, b"{}", fields=fields, headers=headers)
    await put(rabbit.url, "", dead, b"{}", fields={frames.MESSAGE_ID: short("b")})

    assert await replay_billing(broker, limit=1) == 1

    assert "'a' of billing was not replayed" in caplog.text


@pytest.mark.parametrize("queue_type", ["classic", "quorum"])
async def test_concurrent_readers_each_list_everything(broker, client):
    ids = await bury(broker, 20)
    await (other := client()).open()

    assert await asyncio.gather(listed(broker), listed(other), listed(broker)) == [ids] * 3


async def test_a_replay_does_not_pass_a_letter_that_another_program_holds(
    broker, rabbit, exchange, monkeypatch
):
    await bury(broker, 3)
    monkeypatch.setattr("postroom.brokers.rabbitmq.dead_letters._POLLS", 1)

    async with raw(rabbit.url) as channel:
        await channel.begin(commands.Basic.Get(queue=f"{exchange}.billing.dead"))
        with pytest.raises(BrokerUnavailable, match="another reader"):
            await broker.replay_dead("billing")

    assert await count(rabbit.url, f"{exchange}.billing") == 0


async def test_a_user_who_may_not_lock_replays_with_a_warning(broker, client, rabbit, caplog):
    await bury(broker, 2)

    with restricted(rabbit, read=".*", write="amq.default") as url:
        await (operator := client(url)).open()
        assert await operator.replay_dead("billing") == 2

    assert "billing.dead.lock" in caplog.text
