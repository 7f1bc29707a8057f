"""Waiting for the answers of Kafka's admin client."""

import asyncio
import gc
from concurrent.futures import Future
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest
from confluent_kafka import KafkaError, KafkaException

from postroom.brokers.kafka.errors import ConnectionState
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


@pytest.mark.parametrize("code", [None, KafkaError.UNKNOWN_TOPIC_OR_PART])
async def test_a_reply_that_arrived_while_the_event_loop_was_blocked_is_no_timeout(code):
    answer = Future()
    if code is None:
        answer.set_result("metadata")
    else:
        answer.set_exception(KafkaException(KafkaError(code)))
    client = Mock(state=ConnectionState(), poll=AsyncMock())

    error = await TopicAdmin({}, "kafka")._await_result(client, answer, timeout=-1)

    assert (error and error.code()) == code
    client.failed.assert_not_called()
