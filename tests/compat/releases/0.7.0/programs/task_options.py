"""How a task's arguments arrive, what `using` sets, and what a call's context offers.

docs/reference/tasks.md: "A pydantic model keeps its unset fields"
docs/reference/tasks.md: "An unannotated enum member arrives as its value."
docs/reference/tasks.md: "A missing or unknown argument | `TypeError` in `defer`"
docs/reference/tasks.md: "get the arguments by position or by name as they were passed to `defer`."
docs/guides/tasks.md: "This call and its retries may start only between one and six minutes from
now"
docs/guides/tasks.md: "A call is deleted when it succeeds"
docs/guides/tasks.md: "The hook takes an optional `context`, the first line of the last error, and
the task's arguments."
docs/reference/tasks.md: "It has the call's headers, no key, and the task's options"
docs/guides/external-calls.md: "Messages from `put` commit after the handler returns, and are
dropped if it raises."
docs/reference/handlers.md: "zero or a past time means one second. A number above a billion is a
Unix time."
docs/reference/tasks.md: "An `"ignore"` rule does not apply inside a group"

Expected output:

    a plain call runs at once: (1, '') decorator: (1,) {}
    missing: TypeError unknown: TypeError
    another type: InvalidMessage InvalidMessage
    a type that cannot be stored: SettingsError
    postroom:kept:renamed other 5
    debounced: [1, 0, 0]
    RetryAfter, minutes: 2 2 5 120 60 60
    zero and the past: 0:00:01 0:00:01
    Backoff: 10 30 90 120 120
    attempts that last an hour: 11
    50/s: 50 in 0:00:01
    100/min: 100 in 0:01:00
    10/5m: 10 in 0:05:00
    decorator: (2,) {'note': 'by name'}
    group of dead, attempt 1
    group of ignored, attempt 1
    group of ignored, attempt 2
    hook 0: 'ValueError: first line' postroom:tasks:ship:failed None None
    hook 7: 'KeyError: 7' postroom:tasks:ship:failed None acme
    typed: {'name': 'Ada'} Transfer(iban='DE1') s .pdf
    untyped: 's' {'page': 1}
    untyped: [(1, 2), {3}, b'4', Decimal('5.0'), datetime.date(2030, 1, 2)] {}
    zone: 2030-07-01T12:00:00+02:00 timezone
    idempotency keys: 2 1 2 32
    default charged 3/2 ready
    inbox:kept postroom:kept:renamed 2 sent
    inbox:tasks postroom:tasks:fan_out None dead
    inbox:tasks postroom:tasks:fan_out None dead
    inbox:tasks postroom:tasks:ship 0 dead
    inbox:tasks postroom:tasks:ship 7 dead
    the note is in the timeline: True
"""

import asyncio
import functools
import time
from dataclasses import dataclass
from datetime import date, datetime, timedelta
from decimal import Decimal
from email.utils import formatdate
from enum import StrEnum
from pathlib import Path
from zoneinfo import ZoneInfo

from pydantic import BaseModel, SecretStr
from shell import eventually, raised

from postroom import Backoff, Postroom, Query, RetryAfter, RetryPolicy, State
from postroom.operations import Operations

app = Postroom.from_url("sqlite:///shop.db", observers=[])
retry = RetryPolicy(max_attempts=2, backoff=Backoff(initial="1ms"))
tasks = app.consumer("tasks", broker=None, retry=retry, poll="20ms")
kept = app.consumer("kept", broker=None, keep_handled=True)
lines, keys = [], []


class Size(StrEnum):
    SMALL = "s"


class Patch(BaseModel):
    name: str = ""
    city: str = ""


@dataclass
class Card:
    last4: str


@dataclass
class Transfer:
    iban: str


@app.task
def typed(patch: Patch, payment: Card | Transfer, at: datetime, *files: Path, size: Size):
    lines.append(
        f"typed: {patch.model_dump(exclude_unset=True)} {payment} {size} {files[0].suffix}"
    )
    lines.append(f"zone: {at.isoformat()} {type(at.tzinfo).__name__}")


@app.task
def untyped(values, **extra):
    lines.append(f"untyped: {values!r} {extra}")


def spy(function):
    @functools.wraps(function)
    def wrapper(*args, **kwargs):
        lines.append(f"decorator: {args} {kwargs}")
        return function(*args, **kwargs)

    return wrapper


@app.task(consumer=kept, name="renamed", key="order_id")
@spy
def bill(order_id: int, note: str = ""):
    return order_id, note


@app.task(transaction=False, key="order_id")
def charge(context, order_id: int):
    keys.append((context.idempotency_key("charge"), context.idempotency_key("refund")))
    context.put({}, type="charged", key=f"{order_id}/{context.attempt}")
    if context.attempt == 1:
        raise OSError
    context.note("charged the card")


@app.task(key="order_id", errors={KeyError: "dead"})
def ship(order_id: int):
    raise KeyError(order_id) if order_id else ValueError("first line\nsecond line")


@ship.on_failure
def give_up(context, error: str, order_id: int):
    hook = context.message
    lines.append(f"hook {order_id}: {error!r} {hook.type} {hook.key} {hook.headers.get('tenant')}")


@app.task(transaction=False, errors={KeyError: "ignore", IndexError: "dead"})
def fan_out(context, kind: str):
    lines.append(f"group of {kind}, attempt {context.attempt}")
    raise ExceptionGroup("calls", [KeyError() if kind == "ignored" else IndexError()])


def with_secret(token: SecretStr):
    return token


def declarations(session):
    print("a plain call runs at once:", bill(1), lines.pop())
    print("missing:", raised(bill.defer, session), "unknown:", raised(bill.defer, session, 1, x=2))
    print(
        "another type:",
        raised(bill.defer, session, "one"),
        raised(untyped.defer, session, object()),
    )
    print("a type that cannot be stored:", raised(app.task, with_secret))
    delayed = bill.using(delay="1m", expires_in="5m", key="other").defer(session, 9)[0]
    print(
        delayed.type,
        delayed.key,
        round((delayed.expires_at - delayed.deliver_at).total_seconds() / 60),
    )
    debounced = bill.using(unique="9", unique_for="until_start", delay="1h")
    print("debounced:", [len(debounced.defer(session, 9, note)) for note in "abc"])

    def minutes(delay):
        return round(RetryAfter(delay).delay / timedelta(minutes=1))

    in_an_hour = time.time() + 3600
    delays = [120, "120", "5m", timedelta(hours=2)]
    print(
        "RetryAfter, minutes:",
        *map(minutes, delays),
        *(
            round(minutes(one) / 10) * 10
            for one in [in_an_hour, formatdate(in_an_hour, usegmt=True)]
        ),
    )
    print("zero and the past:", RetryAfter(0).delay, RetryAfter(time.time() - 60).delay)
    backoff = Backoff(initial="10s", factor=3, maximum="2m", jitter=0)
    print("Backoff:", *(backoff.delay(failures).seconds for failures in range(1, 6)))
    print("attempts that last an hour:", RetryPolicy.lasting("1h").max_attempts)
    for limit in ["50/s", "100/min", "10/5m"]:
        parsed = app.consumer(
            f"limited-{limit[:2]}-{limit[-1]}", broker=None, rate_limit=limit
        ).rate_limit
        print(f"{limit}: {parsed.count:g} in {parsed.per}")


def defer_all(session):
    summer = datetime(2030, 7, 1, 12, tzinfo=ZoneInfo("Europe/Berlin"))
    typed.defer(session, Patch(name="Ada"), Transfer("DE1"), summer, Path("a.pdf"), size=Size.SMALL)
    untyped.defer(session, [(1, 2), {3}, b"4", Decimal("5.0"), date(2030, 1, 2)])
    untyped.defer(session, Size.SMALL, page=1)
    bill.defer(session, 2, note="by name")
    ship.using(headers={"tenant": "acme"}).defer(session, 7)
    ship.defer(session, 0)
    for kind in ["ignored", "dead"]:
        fan_out.defer(session, kind)
    return charge.defer(session, 3)[0]


async def main():
    async with app:
        await app.store.migrate()
        with app.begin() as session:
            declarations(session)
            session.rollback()
        with app.begin() as session:
            call = defer_all(session)

        async def is_done():
            unfinished = [State.READY, State.WAITING, State.HELD]
            entries = await app.store.find(Query(states=unfinished), limit=99)
            return all(entry.route == "default" for entry in entries)

        async with app.running_consumer(tasks), app.running_consumer(kept):
            await eventually(is_done)
        print(*sorted(lines), sep="\n")
        print("idempotency keys:", len(keys), len(set(keys)), len(set(keys[0])), len(keys[0][0]))
        rows = await app.store.find(Query(), limit=99)
        print(
            *sorted(
                f"{row.route} {row.message.type} {row.message.key} {row.state}" for row in rows
            ),
            sep="\n",
        )

        async def has_note():
            timeline = await Operations(app).timeline(call.id)
            return any("charged the card" in step.text for step in timeline.steps)

        print("the note is in the timeline:", await eventually(has_note))


asyncio.run(main())
