"""What the Kafka driver does when the wire goes silent, or it is frozen itself."""

import asyncio
import signal
import sys
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import suppress
from datetime import timedelta
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock
from uuid import uuid4

import pytest

from postroom.broker import Delivery
from postroom.brokers.kafka import KafkaBroker
from postroom.errors import BrokerUnavailable, DeliveryLost, OutcomeUnknown
from postroom.testing.conformance._deadline import answered_within
from tests.brokers.kafka.fixtures import (
    SESSION,
    committed,
    drain,
    ids,
    kinds,
    make_again,
    make_topic,
    message,
    outcome,
    until,
)
from tests.brokers.timing import publish_in_time
from tests.support.kafka import OwnKafka

pytestmark = [
    pytest.mark.soak,
    pytest.mark.xdist_group("own-kafka"),
    pytest.mark.crash,
    pytest.mark.timeout(300),
]

SHORT = timedelta(seconds=2)
PATIENT = dict.fromkeys(("session_timeout", "connect_timeout"), timedelta(seconds=15))
"""Time-outs that a short cut does not reach, on a slow machine either."""


@pytest.fixture
def topic(own_kafka: OwnKafka) -> str:
    return make_topic(own_kafka.servers, f"orders-{uuid4().hex[:8]}")


@pytest.fixture
async def broker(own_kafka: OwnKafka, request: pytest.FixtureRequest) -> AsyncIterator[KafkaBroker]:
    """A client at the wire that can be cut; a parameter gives it other time-outs."""
    timeouts: dict[str, Any] = getattr(request, "param", {"session_timeout": SESSION})
    made = KafkaBroker(own_kafka.proxied, **timeouts)
    await made.open()
    yield made
    await made.close()


@pytest.fixture
def wire(own_kafka: OwnKafka) -> Iterator[Callable[[], None]]:
    """Cuts the wire without a word; it is whole again after the test."""
    yield own_kafka.proxy.silence
    own_kafka.proxy.restore()


async def test_a_silent_wire_is_no_answer_in_time_and_is_used_again(
    own_kafka: OwnKafka, broker: KafkaBroker, topic: str, wire: Callable[[], None]
) -> None:
    """No reset comes; what was on its way may be there, and is there again, in order."""
    batch = [message(f"{n:03}", topic=topic, key="k") for n in range(50)]
    assert await outcome(broker, message("warm", topic=topic)) == [None]
    wire()

    for _ in range(2):
        results = await publish_in_time(broker, *batch, timeout=SHORT)
        assert set(kinds(results)) <= {OutcomeUnknown, BrokerUnavailable}
    own_kafka.proxy.restore()
    await _reached(broker)

    assert await outcome(broker, *batch) == [None] * 50
    firsts = list(dict.fromkeys(ids(own_kafka.servers, topic)))
    assert firsts == ["warm", *(one.id for one in batch)]


async def test_a_consumer_whose_wire_goes_dead_is_told_in_time(
    own_kafka: OwnKafka, topic: str, wire: Callable[[], None]
) -> None:
    """Nothing comes, and no reset either; that is what an idle topic looks like, too."""
    broker = KafkaBroker(own_kafka.proxied, session_timeout=SESSION, connect_timeout=SHORT)
    probe_errors = []
    ping = broker.ping

    async def probe():
        try:
            await answered_within(2 * SHORT, ping())
        except BrokerUnavailable as error:
            probe_errors.append(error.reason)
            raise

    broker.ping = probe
    await broker.open()
    try:
        async with broker.subscribe([topic], group="silent", prefetch=1) as box:
            [subscription] = broker._subscriptions
            subscription.poller._state.record_error = lambda _error: (
                None
            )  # only silence starts a probe
            wire()
            with pytest.raises(BrokerUnavailable) as raised:
                await _next(box)
    finally:
        await broker.close()

    assert raised.value.reason in probe_errors, "the probe noticed, not librdkafka"


async def test_who_is_cut_off_commits_nothing_over_the_new_owner(
    own_kafka: OwnKafka, broker: KafkaBroker, topic: str, wire: Callable[[], None]
) -> None:
    """The group goes on without it; its late answer is lost, and it comes back by itself."""
    other = KafkaBroker(own_kafka.url, session_timeout=SESSION)
    await other.open()
    await outcome(other, *(message(str(n), topic=topic) for n in range(3)))
    try:
        async with broker.subscribe([topic], group="cut", prefetch=1) as box:
            mine = await _next(box)
            [subscription] = broker._subscriptions
            wire()

            async with other.subscribe([topic], group="cut", prefetch=10) as theirs:
                taken = [await _next(theirs) for _ in range(3)]
                assert [one.message.id for one in taken] == ["0", "1", "2"]
                assert taken[0].redelivered
                for one in taken:
                    await one.ack()
                await until(lambda: committed(own_kafka.servers, "cut", topic) == 3)
                await until(lambda: not subscription.poller.partitions)
                with pytest.raises(DeliveryLost):
                    await mine.ack()

                own_kafka.proxy.restore()
                await _reached(broker)
                assert committed(own_kafka.servers, "cut", topic) == 3

            with suppress(BrokerUnavailable):  # it may have seen that nobody answered
                await outcome(other, message("3", topic=topic))
                again = await _next(box)
                assert again.message.id == "3"
                await again.ack()
                await until(lambda: committed(own_kafka.servers, "cut", topic) == 4)
    finally:
        await other.close()


@pytest.mark.parametrize("broker", [PATIENT], indirect=True)
async def test_who_was_cut_off_while_its_topic_was_made_again_begins_anew(
    own_kafka: OwnKafka, broker: KafkaBroker, topic: str, wire: Callable[[], None]
) -> None:
    """The new topic has outgrown the old offset, where the client simply goes on."""
    await outcome(broker, *(message(f"old-{n}", topic=topic) for n in range(3)))
    async with broker.subscribe([topic], group="anew", prefetch=10) as box:
        for _ in range(3):
            await (await _next(box)).ack()
        await until(lambda: committed(own_kafka.servers, "anew", topic) == 3)
        # A liveness probe during the cut would end the subscription for another reason.
        [subscription] = broker._subscriptions
        subscription._probe = AsyncMock()
        await until(lambda: subscription._probing is None or subscription._probing.done())
        wire()
        values = [b"%d" % number for number in range(6)]
        await make_again(own_kafka.servers, topic, *values)
        own_kafka.proxy.restore()

        with pytest.raises(BrokerUnavailable, match="recreated"):
            await drain(box)

    async with broker.subscribe([topic], group="anew", prefetch=10) as box:
        assert [(await _next(box)).message.payload for _ in values] == values


async def test_a_publisher_that_hung_sends_nothing_late(own_kafka: OwnKafka) -> None:
    """Librdkafka runs on without us, and gives up what it has: another relay may own the lanes."""
    topic = make_topic(
        own_kafka.servers, f"late-{uuid4().hex[:8]}", config={"max.message.bytes": "20000"}
    )
    count, seconds, hang = 200, 3, 9
    program = Path(__file__).with_name("publisher_process.py")
    given = map(str, (program, own_kafka.url, topic, count, seconds, hang))
    child = await asyncio.create_subprocess_exec(
        *(sys.executable, *given), stdin=asyncio.subprocess.PIPE, stdout=asyncio.subprocess.PIPE
    )
    assert child.stdin is not None
    assert child.stdout is not None
    try:
        async with asyncio.timeout(60):
            assert await child.stdout.readline() == b"ready 1\n"
            own_kafka.server.signal(signal.SIGSTOP)
            child.stdin.write(b"go\n")
            assert await child.stdout.readline() == b"queued\n"
            await asyncio.sleep(seconds + 2)  # its time is over, and its lease might be
            own_kafka.server.signal(signal.SIGCONT)
            told = await child.stdout.readline()
            await child.wait()
    finally:
        own_kafka.server.signal(signal.SIGCONT)
        with suppress(ProcessLookupError):
            child.kill()
        await child.wait()

    assert told == b"confirmed 0\n"
    # What was on the wire, five requests, nobody can take back.
    assert len(await asyncio.to_thread(ids, own_kafka.servers, topic)) < 20


async def test_a_frozen_server_delays_no_answer_and_no_close(
    own_kafka: OwnKafka, topic: str
) -> None:
    broker = KafkaBroker(own_kafka.url)
    await broker.open()
    await outcome(broker, message("warm", topic=topic))
    own_kafka.server.signal(signal.SIGSTOP)
    try:
        results = await asyncio.gather(
            *(
                publish_in_time(broker, message(str(n), topic=topic), timeout=SHORT)
                for n in range(40)
            )
        )
        await asyncio.wait_for(broker.close(), 30)  # while the server is still frozen
    finally:
        own_kafka.server.signal(signal.SIGCONT)

    assert {type(one) for [one] in results} == {OutcomeUnknown}


async def _next(box: AsyncIterator[Delivery]) -> Delivery:
    async with asyncio.timeout(30):
        return await anext(box)


async def _reached(broker: KafkaBroker) -> None:
    async with asyncio.timeout(30):
        while True:
            with suppress(BrokerUnavailable):
                return await broker.ping()
