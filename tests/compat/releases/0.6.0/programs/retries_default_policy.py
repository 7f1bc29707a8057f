"""A failing message gets ten attempts, from one second to five minutes apart.

The first consumer's broker has a manual clock, so the program need not wait for the delays.

docs/guides/consumers.md: "the default is ten attempts, from one second to five minutes apart."
docs/guides/consumers.md: "The last attempt fails, or the payload does not fit the event's class |
The message stays in the inbox as a dead letter."
docs/reference/settings.md: "`retry.jitter` | `0.2` | random fraction of each delay"
docs/guides/external-calls.md: "`RetryPolicy.lasting("3d")` has enough attempts to retry for at
least that long, from 5 seconds to an hour apart"

Expected output:

    delays, less at most a fifth: [1, 2, 4, 8, 16, 32, 64, 128, 256]
    results: 9 failed, then dead
    longest delay: 0:05:00
    attempts from the inbox: [1, 2, 3, 4, 5, 6, 7, 8, 9, 10], dead after 10
    lasting: from 0:00:05 to 1:00:00, for at least three days: True
"""

import asyncio
from datetime import timedelta

from shell import eventually

from postroom import Backoff, Message, Postroom, Query, RetryPolicy, Settings, State, events
from postroom.brokers.memory import MemoryBroker
from postroom.connections import sqlite3_transactions
from postroom.testing.clock import ManualClock
from postroom.testing.delivering import deliver

observed, attempts = [], []
app = Postroom(Settings(store="sqlite:///shop.db", broker="memory:"))
begin = sqlite3_transactions("shop.db")
default = app.consumer("default", begin=begin, mode="broker", observers=[observed.append])
quick_retry = RetryPolicy(backoff=Backoff(initial="1ms", maximum="1ms"))
quick = app.consumer("quick", begin=begin, retry=quick_retry, poll="50ms")
ORDER = Message(type="order", topic="order", payload=b"{}")


@default.on("order")
@quick.on("order")
def bill(_order, context):
    attempts.append(context.attempt)
    raise ValueError("no price")


def without_jitter(delay):
    return next(
        (2**power for power in range(12) if 0.8 <= delay.total_seconds() / 2**power <= 1), 0
    )


async def fail_in_broker():
    clock, results = ManualClock(), []
    broker = MemoryBroker(clock=clock)
    async with broker.subscribe(["order"], group="default", prefetch=1) as deliveries:
        await broker.publish([ORDER], timeout=timedelta(minutes=1))
        while "dead" not in results:
            results.append(await default.step(await anext(deliveries)))
            clock.advance(timedelta(hours=1))
    default.close()
    failures = [event for event in observed if isinstance(event, events.HandlerFailed)]
    print("delays, less at most a fifth:", [without_jitter(event.delay) for event in failures])
    print(f"results: {results.count('failed')} failed, then {results[-1]}")
    print("longest delay:", default.retry.backoff.maximum)


async def main():
    async with app:
        await app.store.migrate()
        await fail_in_broker()
        attempts.clear()
        await deliver(quick, ORDER)
        async with app.running_consumer(quick):
            [dead] = await eventually(lambda: app.store.find(Query(states=[State.DEAD]), limit=2))
    print(f"attempts from the inbox: {attempts}, dead after {dead.attempts}")

    policy = RetryPolicy.lasting("3d")
    total = sum((policy.backoff.delay(n) for n in range(1, policy.max_attempts)), timedelta())
    print(
        f"lasting: from {policy.backoff.initial} to {policy.backoff.maximum},",
        f"for at least three days: {total >= timedelta(days=3)}",
    )


asyncio.run(main())
