"""A topic's records are compared with the configured partitioner."""

import threading
from datetime import timedelta

import pytest
from confluent_kafka import KafkaException, Producer

from postroom.broker import Destination
from postroom.brokers.kafka import partitioner_check, publisher
from postroom.brokers.kafka.partitioners import HASHES, compare
from postroom.errors import BrokerUnavailable, RefusedForNow
from tests.brokers.kafka.fixtures import make_topic, message, outcome
from tests.support.waiting import until

MURMUR, CRC, FNV = HASHES
KEYS = [b"\xfe" * (number % 5) + b"order-%d" % number for number in range(100)]
OURS = {"postroom-id": "1"}
LONG = timedelta(seconds=40)


@pytest.fixture
def topic(log):
    return make_topic(log.servers, f"{log.prefix}orders", partitions=3)


@pytest.fixture
def produce(log, topic):
    def send(partitioner, keys=KEYS, headers=None):
        producer = Producer({"bootstrap.servers": log.servers, "partitioner": partitioner})
        for key in keys:
            producer.produce(topic, b"{}", key, headers=headers)
        producer.list_topics(topic, 30)
        assert producer.flush(30) == 0

    return send


@pytest.fixture
def inspect(kafka_client, topic):
    async def inspected(**config):
        broker = kafka_client(config=config, connect_timeout=LONG)
        await broker.open()
        [part] = await broker.inspect_route(Destination(), {"placed": topic, "paid": topic})
        return part

    return inspected


def placed(partitioner, partitions, keys=KEYS):
    return {key: HASHES[partitioner](key) % partitions for key in keys}


@pytest.mark.parametrize(("theirs", "ours"), [(CRC, MURMUR), (FNV, MURMUR), (MURMUR, CRC)])
async def test_the_partitioner_that_fits_is_named(produce, inspect, theirs, ours):
    produce(theirs)

    wrong = await inspect(partitioner=ours)
    right = await inspect(partitioner=theirs.removesuffix("_random"))

    assert f"set partitioner={theirs} in the broker's URL" in wrong.warning
    assert (right.state, right.warning) == ("found", "")
    assert "fits all 100 sampled keys" in right.detail


async def test_postrooms_records_do_not_hide_a_mismatch(produce, inspect):
    produce(CRC)
    produce(MURMUR, KEYS * 20, OURS)

    assert f"set partitioner={CRC}" in (await inspect()).warning


async def test_a_topic_without_foreign_keys_is_not_called_a_match(produce, inspect):
    assert "no records" in (await inspect()).detail

    produce(MURMUR, headers=OURS)
    assert "no sampled records of other producers" in (await inspect()).detail
    assert f"set partitioner={MURMUR}" in (await inspect(partitioner=CRC)).warning

    produce(CRC, [None, b""])
    assert "have no keys" in (await inspect()).warning


@pytest.mark.parametrize(("before", "after"), [(2, 3), (3, 6), (6, 50)])
@pytest.mark.parametrize("newer_keys", [0, 50])
def test_added_partitions_are_recognized(before, after, newer_keys):
    placements = placed(CRC, before) | placed(CRC, after, KEYS[:newer_keys])

    wrong = compare(placements, after, MURMUR)

    assert f"{CRC} fits all of them if the topic had {before} partitions" in wrong.text
    assert not compare(placements, after, CRC).moves_keys


@pytest.mark.parametrize(
    "placements", [placed(CRC, 1), placed(CRC, 6) | placed(FNV, 6, KEYS[:50])], ids=["one", "mixed"]
)
def test_no_partitioner_may_fit(placements):
    assert "no partitioner fits" in compare(placements, 6, MURMUR).text


def test_one_key_proves_nothing():
    for key in KEYS:
        assert "too few keys" in compare(placed(CRC, 3, [key]), 3, MURMUR).text


async def test_keys_that_would_move_wait_until_a_partitioner_is_named(kafka_client, produce, topic):
    produce(CRC)
    default = kafka_client(connect_timeout=LONG)
    named = kafka_client(connect_timeout=LONG, config={"partitioner": CRC})
    for broker in (default, named):
        await broker.open()
    keyed, keyless = message("a", topic=topic, key="k"), message("b", topic=topic)

    refusal, sent = await outcome(default, keyed, keyless, timeout=10 * LONG)

    assert (type(refusal), refusal.count_attempt, sent) == (RefusedForNow, False, None)
    assert f"set partitioner={CRC}" in refusal.reason
    assert await outcome(named, keyed, timeout=LONG) == [None]


async def test_keys_wait_for_a_slow_check_but_not_for_a_failed_one(
    kafka_client, topic, caplog, monkeypatch
):
    may_end = threading.Event()

    def hang(*_):
        may_end.wait()
        raise KafkaException

    monkeypatch.setattr(partitioner_check, "retained_offsets", hang)
    monkeypatch.setattr(publisher, "_CHECKING", 0.001)
    caplog.set_level("INFO", "postroom.kafka")
    broker, keyed = kafka_client(), message("a", topic=topic, key="k")
    await broker.open()

    try:
        [waiting] = await outcome(broker, keyed, timeout=LONG)
    finally:
        may_end.set()
    await until(lambda: "not compared, because reading failed" in caplog.text)
    monkeypatch.undo()

    assert (type(waiting), "still comparing" in waiting.reason) == (BrokerUnavailable, True)
    assert await outcome(broker, keyed, timeout=LONG) == [None]


def test_a_key_with_another_schema_id_is_reported_until_it_is_corrected():
    theirs, wrong, corrected = (
        partitioner_check._Placement(time, b"\0\0\0\0%c\2a" % schema_id, 0, is_foreign=time == 0)
        for time, schema_id in enumerate([2, 3, 2])
    )

    assert "the schema 2" in partitioner_check._changed_key_schema([theirs, wrong])
    assert partitioner_check._changed_key_schema([theirs, wrong, corrected]) is None
