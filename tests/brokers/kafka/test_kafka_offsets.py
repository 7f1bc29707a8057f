"""Offset lookups wait for a partition's leader and a group's coordinator."""

from unittest.mock import Mock

import pytest
from confluent_kafka import OFFSET_END, KafkaError, KafkaException, TopicPartition

from postroom.brokers.kafka.offsets import committed_offsets, offsets_at

PARTITION = ("orders", 0)
REPLY = [TopicPartition(*PARTITION, 7)]
NO_LEADER = KafkaException(KafkaError(KafkaError.NOT_LEADER_FOR_PARTITION))


def test_a_lookup_waits_for_the_leader():
    consumer = Mock()
    partition_error = [Mock(error=KafkaError(KafkaError.LEADER_NOT_AVAILABLE))]
    consumer.offsets_for_times.side_effect = [NO_LEADER, partition_error, REPLY]

    assert offsets_at(consumer, [PARTITION], OFFSET_END, timeout=60) == {PARTITION: 7}


def test_a_lookup_waits_for_the_coordinator():
    consumer = Mock()
    consumer.committed.side_effect = [KafkaException(KafkaError(KafkaError.NOT_COORDINATOR)), REPLY]

    assert committed_offsets(consumer, [PARTITION], timeout=60) == {PARTITION: 7}


def test_a_lookup_ends_at_its_timeout_with_the_cause():
    consumer = Mock()
    consumer.offsets_for_times.side_effect = NO_LEADER

    with pytest.raises(KafkaException, match="NOT_LEADER_FOR_PARTITION"):
        offsets_at(consumer, [PARTITION], OFFSET_END, timeout=0.3)


def test_a_denied_lookup_is_not_repeated():
    consumer = Mock()
    denied = KafkaException(KafkaError(KafkaError.GROUP_AUTHORIZATION_FAILED))
    consumer.committed.side_effect = [denied, REPLY]

    with pytest.raises(KafkaException, match="AUTHORIZATION"):
        committed_offsets(consumer, [PARTITION], timeout=60)


@pytest.mark.soak
async def test_the_backlog_of_a_topic_that_was_just_created_is_read(kafka_client, log):
    """The metadata names a partition's leader before that broker has opened its log."""
    broker = kafka_client(partitions=24)
    await broker.open()
    for number in range(8):
        topic = f"{log.prefix}orders-{number}"
        await broker.apply_topology({"billing": [topic]})

        queues = await broker.backlog({"billing": [topic]})

        assert [(queue.topic, queue.ready) for queue in queues] == [(topic, 0)]
