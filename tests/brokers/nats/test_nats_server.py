"""What the NATS driver does when its server is killed or frozen, or closes the connection."""

import asyncio
import signal
import sys
from collections.abc import AsyncIterator, Callable
from datetime import timedelta
from pathlib import Path

import pytest

from postroom.broker import Delivery
from postroom.errors import BrokerError, BrokerUnavailable, NotAttempted, OutcomeUnknown
from postroom.lab.servers.nats import NatsServer
from tests.brokers.nats.fixtures import SHORT, message, outcome
from tests.brokers.nats.own_server import TOPIC, Client, client, opened, server
from tests.brokers.timing import publish_in_time
from tests.support.nats import Sandbox
from tests.support.waiting import until

__all__ = ["client", "server"]

pytestmark = pytest.mark.crash


@pytest.mark.soak_cases("own-15")
@pytest.mark.parametrize("how", [signal.SIGKILL, signal.SIGTERM])
async def test_nothing_confirmed_is_lost_when_the_server_ends(
    server: NatsServer, client: Client, how: signal.Signals
) -> None:
    """Batches go on all the time while it ends and comes back; each key keeps its order."""
    broker = await opened(client(server.url))
    confirmed: list[str] = []
    errors: list[BrokerError] = []
    done = asyncio.Event()
    step = 0

    async def publish() -> None:
        nonlocal step
        waiting = {f"k{key}": 0 for key in range(20)}
        while not done.is_set():
            batch = [
                message(f"{key}-{number + ahead:05}", topic=TOPIC, key=key)
                for key, number in waiting.items()
                for ahead in range(3)
            ]
            results = await outcome(broker, *batch, timeout=SHORT)
            for one, result in zip(batch, results, strict=True):
                if result is None:
                    confirmed.append(one.id)
                    waiting[str(one.key)] += 1
                else:
                    errors.append(result)
            step += 1
            await asyncio.sleep(0.05 if any(results) else 0)

    publishing = asyncio.create_task(publish())
    for _ in range(2):
        await until(_reaches(lambda: step, step + 5))
        await asyncio.to_thread(server.stop, how=how)
        await until(_reaches(lambda: len(errors), len(errors) + 100))
        await asyncio.to_thread(server.start)
    await until(_reaches(lambda: len(confirmed), len(confirmed) + 500))
    done.set()
    await publishing

    stored = await Sandbox(server.url, "postroom", TOPIC).ids()
    assert errors
    assert {type(error) for error in errors} <= _EXPECTED
    assert set(confirmed) <= set(stored)
    for key in range(20):
        mine = [name for name in stored if name.startswith(f"k{key}-")]
        assert list(dict.fromkeys(mine)) == sorted(set(mine))


_EXPECTED: set[type[BrokerError]] = {BrokerUnavailable, OutcomeUnknown, NotAttempted}


def _reaches(count: Callable[[], int], wanted: int) -> Callable[[], bool]:
    return lambda: count() >= wanted


@pytest.mark.usefixtures("cached_layouts")
async def test_a_frozen_server_is_answered_for_in_time(server: NatsServer, client: Client) -> None:
    broker = await opened(client(server.url))
    assert await outcome(broker, message("a", topic=TOPIC)) == [None]
    server.signal(signal.SIGSTOP)

    [first] = await publish_in_time(broker, message("b", topic=TOPIC), timeout=SHORT)
    [second] = await publish_in_time(broker, message("b", topic=TOPIC), timeout=SHORT)

    assert isinstance(first, OutcomeUnknown)
    assert first.timed_out
    assert isinstance(second, BrokerUnavailable)
    server.signal(signal.SIGCONT)
    await broker.ping()
    assert await outcome(broker, message("b", topic=TOPIC)) == [None]
    assert await Sandbox(server.url, "postroom", TOPIC).ids() == ["a", "b"]


@pytest.mark.soak
async def test_what_a_killed_consumer_had_comes_to_another_uncounted(
    server: NatsServer, client: Client
) -> None:
    """This includes its prefetched messages, after the server's ack timeout."""
    broker = client(server.url, ack_wait=timedelta(seconds=2))
    await opened(broker)
    names = ["a", "b", "c", "d"]
    await outcome(broker, *(message(name, topic=TOPIC) for name in names))
    member = await asyncio.create_subprocess_exec(
        *(sys.executable, str(Path(__file__).with_name("consumer_process.py")), server.url, TOPIC),
        stdout=asyncio.subprocess.PIPE,
    )
    assert member.stdout is not None
    async with asyncio.timeout(50):
        assert await member.stdout.readline() == b"a\n"
        # Alive, it keeps them for longer than that.
        async with broker.subscribe([TOPIC], group="billing", prefetch=5) as box:
            with pytest.raises(TimeoutError):
                async with asyncio.timeout(3):
                    await anext(box)
        member.kill()
        await member.wait()

        async with broker.subscribe([TOPIC], group="billing", prefetch=5) as box:
            again = [await anext(box) for _ in names]

    assert sorted(one.message.id for one in again) == names
    assert {(one.redelivered, one.attempt) for one in again} == {(True, 1)}


async def test_a_server_that_ends_ends_the_subscription_and_no_count_is_lost(
    server: NatsServer, client: Client
) -> None:
    """It comes back with its streams; the last acknowledgements it may have forgotten."""
    broker = await opened(client(server.url, ack_wait=timedelta(seconds=1)))
    await outcome(broker, *(message(name, topic=TOPIC) for name in "abc"))
    async with broker.subscribe([TOPIC], group="billing", prefetch=5) as box:
        first, second = await anext(box), await anext(box)
        await first.ack()
        await second.retry(timedelta(milliseconds=50), "not yet")
        await asyncio.to_thread(server.stop, how=signal.SIGKILL)
        with pytest.raises(BrokerUnavailable):
            await _to_the_end(box)
        await asyncio.to_thread(server.start)

    found: dict[str, int | None] = {}
    async with asyncio.timeout(20), broker.subscribe([TOPIC], group="billing", prefetch=5) as box:
        while not {"b", "c"} <= set(found):
            delivery = await anext(box)
            found[delivery.message.id] = delivery.attempt
            await delivery.ack()
    assert (found["b"], found["c"], found.get("a", 1)) == (2, 1, 1)


async def test_attempts_outlast_the_servers_count_of_deliveries(server, client):
    """A killed server forgets its latest deliveries; so does a consumer that is created again."""
    broker = await opened(client(server.url))
    await outcome(broker, *(message(name, topic=TOPIC) for name in "ab"))
    async with broker.subscribe([TOPIC], group="billing", prefetch=5) as box:
        await (await anext(box)).retry(timedelta(hours=1), "not yet")
    async with Sandbox(server.url, "", "").jetstream() as jetstream:
        [consumer] = await jetstream.consumers_info("postroom")
        await jetstream.delete_consumer("postroom", consumer.name)
    await broker.apply_topology({"billing": [TOPIC]})

    async with broker.subscribe([TOPIC], group="billing", prefetch=5) as box:
        again = [await anext(box), await anext(box)]

    assert [(one.message.id, one.attempt, one.redelivered) for one in again] == [
        ("a", 2, True),
        ("b", 1, False),
    ]


async def _to_the_end(box: AsyncIterator[Delivery]) -> None:
    async for _ in box:
        pass


@pytest.mark.usefixtures("cached_layouts")
async def test_a_message_on_which_the_server_closes_leaves_its_error_reply(
    server: NatsServer, client: Client
) -> None:
    """Its limit was lowered after we had connected."""
    broker = await opened(client(server.url))
    large = message("large", topic=TOPIC, payload=b"x" * 500_000)
    assert await outcome(broker, message("first", topic=TOPIC)) == [None]
    server.reload("max_payload: 100000")
    await until(lambda: _takes(server, 100_000))

    results = await outcome(broker, large)

    [result] = results
    assert isinstance(result, OutcomeUnknown)
    assert result.error_reply is not None
    assert "maximum payload" in result.error_reply
    assert not result.timed_out
    [again] = await outcome(broker, large)
    assert "the server allows" in str(again)
    assert await outcome(broker, message("next", topic=TOPIC)) == [None]


async def _takes(server: NatsServer, size: int) -> bool:
    """Return whether that is what it tells newcomers to be the most."""
    async with Sandbox(server.url, "", "").client() as newcomer:
        return newcomer.max_payload == size
