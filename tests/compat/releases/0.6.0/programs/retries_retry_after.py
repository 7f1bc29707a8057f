"""`RetryAfter` chooses the delay, and counts as an attempt unless it is told not to.

docs/guides/external-calls.md: "The delay is a number of seconds, a `timedelta`, text such as
`"5m"`, or the value of a `Retry-After` header; zero or a past time means one second. A number above
a billion is a Unix time."
docs/guides/external-calls.md: "`RetryAfter` counts as a failed attempt, so raising it in the last
attempt makes a dead letter. With `count_attempt=False`, the message can be retried without limit."

Expected output:

    seconds: waiting, attempts 1, due as asked: True
    timedelta: waiting, attempts 1, due as asked: True
    text: waiting, attempts 1, due as asked: True
    header with seconds: waiting, attempts 1, due as asked: True
    header with a date: waiting, attempts 1, due as asked: True
    Unix time: waiting, attempts 1, due as asked: True
    zero: waiting, attempts 1, due as asked: True
    past time: waiting, attempts 1, due as asked: True
    last attempt: dead, attempts 1
    last attempt, not counted: waiting, attempts 0
"""

import asyncio
from datetime import UTC, datetime, timedelta
from email.utils import format_datetime

from postroom import Message, Postroom, Query, RetryAfter, RetryPolicy, Settings
from postroom.connections import sqlite3_transactions
from postroom.testing.delivering import deliver

app = Postroom(Settings(store="sqlite:///shop.db", broker="memory:"))
begin = sqlite3_transactions("shop.db")
billing = app.consumer("billing", begin=begin, retry=RetryPolicy(max_attempts=2))
once = app.consumer("once", begin=begin, retry=RetryPolicy(max_attempts=1))
TOMORROW = datetime.now(UTC).replace(microsecond=0) + timedelta(days=1)
# What the handler passes, and the seconds or the time that this means.
DELAYS = {
    "seconds": (90, 90),
    "timedelta": (timedelta(hours=2), 7200),
    "text": ("5m", 300),
    "header with seconds": ("120", 120),
    "header with a date": (format_datetime(TOMORROW, usegmt=True), TOMORROW),
    "Unix time": (TOMORROW.timestamp(), TOMORROW),
    "zero": (0, 1),
    "past time": ("Wed, 21 Oct 2015 07:28:00 GMT", 1),
}


@billing.on("order")
def bill(order):
    raise RetryAfter(DELAYS[order.id][0], "HTTP 429")


@once.on("order")
def bill_once(order):
    raise RetryAfter("5m", "HTTP 429", count_attempt=order.id == "last attempt")


async def row_after_delivery(consumer, case):
    await deliver(consumer, Message(id=case, type="order", payload=b"{}"))
    [row] = await app.store.find(Query(ids=[case]), limit=2)
    return row


async def main():
    async with app:
        await app.store.migrate()
        for case, (_, meant) in DELAYS.items():
            before = datetime.now(UTC)
            row = await row_after_delivery(billing, case)
            leeway = datetime.now(UTC) - before + timedelta(milliseconds=50)
            due_at = meant if isinstance(meant, datetime) else before + timedelta(seconds=meant)
            is_due = abs(row.due_at - due_at) <= leeway
            print(f"{case}: {row.state.value}, attempts {row.attempts}, due as asked: {is_due}")
        for case in ["last attempt", "last attempt, not counted"]:
            row = await row_after_delivery(once, case)
            print(f"{case}: {row.state.value}, attempts {row.attempts}")


asyncio.run(main())
