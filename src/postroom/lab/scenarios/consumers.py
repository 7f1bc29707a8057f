"""Consumer scenarios: kills, duplicates, poison messages, slow handlers and a locked database."""

import asyncio
from collections import Counter
from collections.abc import Sequence
from dataclasses import replace
from datetime import UTC, datetime, timedelta

from postroom.lab import inspection, shop
from postroom.lab.faults.kill_points import Point
from postroom.lab.faults.planted_bugs import INBOX_MARK_FIRST, INBOX_NO_HOLD, INBOX_OUTSIDE
from postroom.lab.harness import Stage
from postroom.lab.processes import Actor
from postroom.lab.scenario import Scenario
from postroom.lab.scenarios.helpers import LONG_LEASE, said_more
from postroom.message import State
from postroom.store import Query

_APART = 0.3
"""Seconds between duplicates, so that the broker's deduplication does not drop them."""


async def consumer_before_commit(stage: Stage) -> None:
    """Each consumer is killed before the commit: after the inbox row, then after the effect."""
    await _killed_twice(stage, "Handling", "Handled")


async def consumer_after_commit(stage: Stage) -> None:
    """Each consumer is killed twice between the commit and the acknowledgement."""
    await _killed_twice(stage, "Committed", "Committed")
    duplicates = sum(len(actor.said("Duplicate")) for actor in stage.actors_of("consumer"))
    stage.check("the inbox dropped the redelivered messages", duplicates > 0)


async def _killed_twice(stage: Stage, first: str, second: str) -> None:
    stage.start("relay")
    service = stage.start("orders", orders=60, per_second=200)
    consumers = stage.start_consumers(point=Point(event=first, nth=3))
    await stage.ended(*consumers)
    for consumer in consumers:
        consumer.start(point=Point(event=second, nth=3))
    await stage.ended(service, *consumers)
    for consumer in consumers:
        consumer.start(point=None)
        stage.check(f"{consumer.name} was killed twice", consumer.kills == 2)
    stage.healed()
    await stage.still()


async def twice_in_parallel(stage: Stage) -> None:
    """Every message is delivered four times, to two processes of each consumer at once."""
    ids = [stage.place(number) for number in range(40)]
    async with stage.desk() as desk:
        entries = await desk.find(Query(states=[State.READY]), limit=100)
    broker = stage.places.broker.client()
    await broker.open()
    results: list[object] = []
    for copy in range(3):
        # A distinct key per duplicate lets the broker deliver them concurrently.
        copies = [replace(one.message, key=f"{one.message.id}/{copy}") for one in entries]
        results += await broker.publish(copies, timeout=timedelta(seconds=10))
        await asyncio.sleep(_APART)
    await broker.close()
    stage.check("the broker accepted the duplicates", results == [None] * 3 * len(ids))
    stage.start("relay", **LONG_LEASE)
    consumers = stage.start_consumers(2)
    await stage.ready()
    stage.healed()
    await stage.still()
    # A rebalance may deliver a copy again, so there can be more than three.
    expected = Counter({(name, id_): 3 for name in shop.CONSUMERS for id_ in ids})
    await stage.until(
        "three of each message's four deliveries are dropped",
        lambda: _dropped(consumers) >= expected,
    )
    effects = inspection.effect_count(stage.places)
    stage.check(f"each message took effect once per consumer ({effects})", effects == len(expected))


def _dropped(consumers: Sequence[Actor]) -> Counter[tuple[str, str]]:
    return Counter(
        (actor.brief.consumer, str(line["id"]))
        for actor in consumers
        for line in actor.said("Duplicate")
    )


async def poison(stage: Stage) -> None:
    """Three orders fail in every handler, and must not delay the others."""
    poisoned = {stage.place(number, note=shop.POISON) for number in range(3)}
    for number in range(30):
        stage.place(number % 10)
    for consumer in stage.start_consumers(attempts=5):
        await said_more(stage, consumer, "Subscribed", 0, 30)
    stage.start("relay")
    await stage.still()
    reasons = inspection.reasons(stage.places)
    stage.check("only the poison messages are dead letters", set(reasons) == poisoned)
    stage.check(
        "each dead letter names the handler's error",
        all("unreadable" in text for text in reasons.values()),
    )
    early, total = inspection.before_first_death(stage.places)
    stage.check(f"other messages were not delayed ({early} of {total})", early >= total * 0.9 > 0)


async def handlers_fail(stage: Stage) -> None:
    """Some orders fail at first, and consumers are killed after storing one of them."""
    stage.start("relay")
    service = stage.start("orders", orders=120, per_second=60, smudged=0.1)
    # Kill at the first failure, which is always a delivery. A later one may be a stored message,
    # which the broker would not redeliver.
    first = stage.start_consumers(point=Point(event="HandlerFailed", nth=1))
    await stage.ended(*first)
    for consumer in first:
        consumer.start(point=None)
    stage.healed()
    await stage.ended(service)
    await stage.still()
    _check_stored(stage, "messages were stored behind a failed one of their key", "Stored")
    _check_stored(
        stage, "messages stored before the kill were redelivered and dropped", "Duplicate"
    )
    stage.check("no message became a dead letter", not inspection.reasons(stage.places))


def _check_stored(stage: Stage, what: str, event: str) -> None:
    count = sum(len(actor.said(event)) for actor in stage.actors_of("consumer"))
    stage.check(f"{what} ({count})", count > 0)


async def left_to_broker(stage: Stage) -> None:
    """With `mode="broker"`, the broker redelivers failed messages and may reorder a key."""
    poisoned = stage.place(0, note=shop.POISON)
    for number in range(1, stage.customers):
        stage.place(number, note=shop.SMUDGED if number % 4 == 0 else "")
    stage.start("relay")
    consumers = stage.start_consumers(mode="broker")
    await stage.still()
    buried = {(grave.group, grave.message_id) for grave in stage.places.broker.graves()}
    every = {(consumer, poisoned) for consumer in stage.places.consumers}
    stage.check("only the poison message is a dead letter of both consumers", buried == every)
    stage.check(
        "no message was stored in an inbox", not any(one.said("Stored") for one in consumers)
    )


async def slow_consumer(stage: Stage) -> None:
    """The backlog is visible with no relay running; then a fast relay feeds slow consumers."""
    for number in range(60):
        stage.place(number)
    ages = []
    for _ in range(2):
        async with stage.desk() as desk:
            stats = await desk.stats()
        ages.append(datetime.now(UTC) - stats.oldest_unsent_at["default"])
        await asyncio.sleep(0.1)
    stage.check("the backlog's age is visible without a relay", ages[1] > ages[0])
    stage.check(
        "the backlog's size is visible without a relay", stats.counts["default"][State.READY] == 60
    )
    consumers = stage.start_consumers(pause=0.1)
    await stage.ready(*consumers)
    relay = stage.start("relay", **LONG_LEASE)
    await stage.until("the relay has sent every message", lambda: stage.states()["sent"] == 60)
    stage.healed()
    await stage.still()
    # Use the journals: on a busy machine the consumers may catch up before the lab polls.
    behind = _last("Handled", *consumers) > _last("Published", relay)
    stage.check("the consumers lagged behind the relay", behind)


def _last(event: str, *actors: Actor) -> float:
    return max((float(str(line["t"])) for one in actors for line in one.said(event)), default=0)


async def consumer_locked(stage: Stage) -> None:
    """The shipping database is locked; the consumer waits without using up attempts."""
    stage.start("relay")
    stage.start_consumers(attempts=3)
    service = stage.start("orders", per_second=40)
    await stage.moving(10)
    locker = await stage.lock("shipping")
    shipping = stage.actors["shipping-1"]
    await stage.until("the consumer pauses", lambda: bool(shipping.said("ConsumerPaused")), 20)
    await stage.stop(service)
    await stage.unlock(locker)
    stage.healed()
    await stage.still()
    stage.check("no message became a dead letter", not inspection.reasons(stage.places))
    stage.check("no handler failure was counted", not shipping.said("HandlerFailed"))


SCENARIOS: Sequence[Scenario] = (
    Scenario(
        name="consumer-before-commit",
        summary="consumers are killed before the commit: no effect, no inbox row",
        play=consumer_before_commit,
        plants=(INBOX_OUTSIDE,),
        figures=("lost", "duplicate_effects"),
    ),
    Scenario(
        name="consumer-after-commit",
        summary="consumers are killed between the commit and the acknowledgement",
        play=consumer_after_commit,
    ),
    Scenario(
        name="twice-in-parallel",
        summary="every message is delivered four times, to two processes at once",
        play=twice_in_parallel,
        shared=True,
        customers=40,
    ),
    Scenario(
        name="poison",
        summary="three orders always fail and become dead letters without delaying others",
        play=poison,
    ),
    Scenario(
        name="handlers-fail",
        summary="handlers fail at first; messages are stored and retried in key order",
        play=handlers_fail,
        plants=(INBOX_MARK_FIRST, INBOX_NO_HOLD),
        figures=("lost", "out_of_order"),
    ),
    Scenario(
        name="left-to-broker",
        summary="the broker redelivers failed messages and keeps the dead letters",
        play=left_to_broker,
        customers=40,
    ),
    Scenario(
        name="slow-consumer",
        summary="a fast relay feeds slow consumers; the backlog's age is visible",
        play=slow_consumer,
        customers=60,
    ),
    Scenario(
        name="consumer-locked",
        summary="the shipping database is locked: the consumer waits, no attempt is counted",
        play=consumer_locked,
    ),
)
