"""Consumer scenarios: kills, duplicates, poison messages, slow handlers and a locked database."""

import asyncio
from collections import Counter
from collections.abc import Sequence
from dataclasses import replace
from datetime import UTC, datetime, timedelta

from postroom.lab import inspection, shop
from postroom.lab.async_helpers import connected
from postroom.lab.brokers.base import StandIn
from postroom.lab.faults.kill_points import KillPoint
from postroom.lab.faults.planted_bugs import INBOX_MARK_FIRST, INBOX_NO_HOLD, INBOX_OUTSIDE
from postroom.lab.harness import Harness
from postroom.lab.processes import Process
from postroom.lab.scenario import Scenarios
from postroom.lab.scenarios.helpers import LONG_LEASE, wait_for_event
from postroom.message import State
from postroom.store import Query

SCENARIOS = Scenarios()

_DUPLICATE_INTERVAL = 0.3
"""Seconds between duplicates, so that the broker's deduplication does not drop them."""


# On a server, the planted bug looks like lost commits, so the consumer may pause itself.
@SCENARIOS.add(
    "consumer-before-commit",
    plants=(INBOX_OUTSIDE,),
    figures=("lost", "duplicate_effects", "stuck"),
)
async def consumer_before_commit(harness: Harness) -> None:
    """Consumers are killed before the commit: no effect, no inbox row.

    Each consumer is killed before the commit: after the inbox row, then after the effect.
    """
    await _killed_twice(harness, "Handling", "Handled")


@SCENARIOS.add("consumer-after-commit")
async def consumer_after_commit(harness: Harness) -> None:
    """Consumers are killed between the commit and the acknowledgement."""
    await _killed_twice(harness, "Committed", "Committed")
    duplicates = sum(len(process.logged("Duplicate")) for process in harness.with_role("consumer"))
    harness.check("the inbox dropped the redelivered messages", duplicates > 0)


async def _killed_twice(harness: Harness, first: str, second: str) -> None:
    harness.start("relay")
    service = harness.start("orders", orders=60, per_second=200)
    consumers = harness.start_consumers(point=KillPoint(event=first, nth=3))
    await harness.wait_exited(*consumers)
    for consumer in consumers:
        consumer.start(point=KillPoint(event=second, nth=3))
    await harness.wait_exited(service, *consumers)
    for consumer in consumers:
        consumer.start(point=None)
        harness.check(f"{consumer.name} was killed twice", consumer.kills == 2)
    harness.start_recovery()
    await harness.drain()


@SCENARIOS.add("twice-in-parallel", shared=True, customers=40)
async def twice_in_parallel(harness: Harness) -> None:
    """Every message is delivered four times, to two processes at once."""
    ids = [harness.place_order(number) for number in range(40)]
    async with harness.store() as store:
        entries = await store.find(Query(states=[State.READY]), limit=100)
    results: list[object] = []
    async with connected(harness.env.broker.client()) as broker:
        for copy in range(3):
            # A distinct key per duplicate lets the broker deliver them concurrently.
            copies = [replace(one.message, key=f"{one.message.id}/{copy}") for one in entries]
            results += await broker.publish(copies, timeout=timedelta(seconds=10))
            await asyncio.sleep(_DUPLICATE_INTERVAL)
    harness.check("the broker accepted the duplicates", results == [None] * 3 * len(ids))
    harness.start("relay", **LONG_LEASE)
    consumers = harness.start_consumers(2, ordered=False)
    await harness.wait_ready()
    harness.start_recovery()
    await harness.drain()
    # A rebalance may deliver a copy again, so there can be more than three.
    expected = Counter({(name, id_): 3 for name in shop.CONSUMERS for id_ in ids})
    await harness.wait_until(
        "three of each message's four deliveries are dropped",
        lambda: _dropped(consumers) >= expected,
    )
    effects = inspection.effect_count(harness.env)
    harness.check(
        f"each message took effect once per consumer ({effects})", effects == len(expected)
    )


def _dropped(consumers: Sequence[Process]) -> Counter[tuple[str, str]]:
    return Counter(
        (process.config.consumer, str(record["id"]))
        for process in consumers
        for record in process.logged("Duplicate")
    )


@SCENARIOS.add("poison", timed=True)
async def poison(harness: Harness) -> None:
    """Three orders always fail and become dead letters without delaying others."""
    poisoned = {harness.place_order(number, note=shop.POISON) for number in range(3)}
    for number in range(30):
        harness.place_order(number % 10)
    # The retries must outlast the seconds that Service Bus needs to open the other keys' sessions.
    attempts = 10 if isinstance(harness.env.broker, StandIn) else 5
    for consumer in harness.start_consumers(attempts=attempts):
        await wait_for_event(harness, consumer, "Subscribed", 0, 30)
    harness.start("relay")
    await harness.drain()
    reasons = inspection.reasons(harness.env)
    harness.check("only the poison messages are dead letters", set(reasons) == poisoned)
    harness.check(
        "each dead letter names the handler's error",
        all("unreadable" in text for text in reasons.values()),
    )
    early, total = inspection.effects_before_first_dead_letter(harness.env)
    harness.check(f"other messages were not delayed ({early} of {total})", early >= total * 0.9 > 0)


@SCENARIOS.add(
    "handlers-fail", plants=(INBOX_MARK_FIRST, INBOX_NO_HOLD), figures=("lost", "out_of_order")
)
async def handlers_fail(harness: Harness) -> None:
    """Handlers fail at first; messages are stored and retried in key order.

    Some orders fail at first, and consumers are killed after storing one of them.
    """
    harness.start("relay")
    service = harness.start("orders", orders=120, per_second=60, flaky=0.1)
    # Kill at the first failure, which is always a delivery. A later one may be a stored message,
    # which the broker would not redeliver.
    first = harness.start_consumers(point=KillPoint(event="HandlerFailed", nth=1))
    await harness.wait_exited(*first)
    for consumer in first:
        consumer.start(point=None)
    harness.start_recovery()
    await harness.wait_exited(service)
    await harness.drain()
    _check_stored(harness, "messages were stored behind a failed one of their key", "Stored")
    _check_stored(
        harness, "messages stored before the kill were redelivered and dropped", "Duplicate"
    )
    harness.check("no message became a dead letter", not inspection.reasons(harness.env))


def _check_stored(harness: Harness, what: str, event: str) -> None:
    count = sum(len(process.logged(event)) for process in harness.with_role("consumer"))
    harness.check(f"{what} ({count})", count > 0)


@SCENARIOS.add("left-to-broker", customers=40)
async def left_to_broker(harness: Harness) -> None:
    """The broker redelivers failed messages and keeps the dead letters.

    With `mode="broker"`, the broker redelivers failed messages and may reorder a key.
    """
    poisoned = harness.place_order(0, note=shop.POISON)
    for number in range(1, harness.customers):
        harness.place_order(number, note=shop.FLAKY if number % 4 == 0 else "")
    harness.start("relay")
    consumers = harness.start_consumers(mode="broker")
    await harness.drain()
    letters = {(letter.group, letter.message_id) for letter in harness.env.broker.dead_letters()}
    expected = {(consumer, poisoned) for consumer in harness.env.consumers}
    harness.check("only the poison message is a dead letter of both consumers", letters == expected)
    harness.check(
        "no message was stored in an inbox", not any(one.logged("Stored") for one in consumers)
    )


@SCENARIOS.add("slow-consumer", customers=60)
async def slow_consumer(harness: Harness) -> None:
    """A fast relay feeds slow consumers; the backlog's age is visible."""
    for number in range(60):
        harness.place_order(number)
    ages = []
    for _ in range(2):
        async with harness.store() as store:
            stats = await store.stats()
        ages.append(datetime.now(UTC) - stats.oldest_unsent_at["default"])
        await asyncio.sleep(0.1)
    harness.check("the backlog's age is visible without a relay", ages[1] > ages[0])
    harness.check(
        "the backlog's size is visible without a relay", stats.counts["default"][State.READY] == 60
    )
    consumers = harness.start_consumers(pause=0.1)
    await harness.wait_ready(*consumers)
    relay = harness.start("relay", **LONG_LEASE)
    await harness.wait_until(
        "the relay has sent every message", lambda: harness.states()["sent"] == 60
    )
    harness.start_recovery()
    await harness.drain()
    # Use the journals: on a busy machine the consumers may catch up before the lab polls.
    lagged = _last("Handled", *consumers) > _last("Published", relay)
    harness.check("the consumers lagged behind the relay", lagged)


def _last(event: str, *processes: Process) -> float:
    return max(
        (float(str(record["t"])) for one in processes for record in one.logged(event)), default=0
    )


@SCENARIOS.add("consumer-locked")
async def consumer_locked(harness: Harness) -> None:
    """The shipping database is locked: the consumer waits, no attempt is counted."""
    harness.start("relay")
    harness.start_consumers(attempts=3)
    service = harness.start("orders", per_second=40)
    await harness.wait_for_effects(10)
    locker = await harness.lock("shipping")
    shipping = harness.processes["shipping-1"]
    await harness.wait_until(
        "the consumer pauses", lambda: bool(shipping.logged("ConsumerPaused")), 20
    )
    await harness.stop(service)
    await harness.unlock(locker)
    harness.start_recovery()
    await harness.drain()
    harness.check("no message became a dead letter", not inspection.reasons(harness.env))
    harness.check("no handler failure was counted", not shipping.logged("HandlerFailed"))
