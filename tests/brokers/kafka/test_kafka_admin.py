"""Waiting for the answers of Kafka's admin client."""

import asyncio
import gc
from concurrent.futures import Future
from types import SimpleNamespace

import pytest
from confluent_kafka import KafkaError, KafkaException

from postroom.brokers.kafka.topics import TopicAdmin


async def test_a_request_that_fails_while_it_is_cancelled_logs_nothing(caplog):
    answer = Future()
    polls = []

    async def poll(until):
        polls.append(until)
        if len(polls) == 2:
            answer.set_exception(KafkaException(KafkaError(KafkaError._TIMED_OUT)))
            await asyncio.sleep(0)  # lets the error reach the event loop's future
            raise asyncio.CancelledError

    client = SimpleNamespace(state=SimpleNamespace(error_count=0), poll=poll)

    with pytest.raises(asyncio.CancelledError):
        await TopicAdmin({}, "kafka")._await_result(client, answer, 60)
    gc.collect()

    assert caplog.messages == []
