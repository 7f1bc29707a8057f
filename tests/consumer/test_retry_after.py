"""Delays that a handler chooses, and retry policies that last for days."""

import time
from datetime import UTC, datetime, timedelta
from email.utils import format_datetime

import pytest

from postroom import Backoff, Query, RetryAfter, RetryPolicy, State, events
from tests.consumer.conftest import OrderPlaced, numbers
from tests.support.stored_messages import orders, running
from tests.support.waiting import until


@pytest.mark.soak_except(
    "broker-4-False", "direct-1-True", "store-first-1-False", "store-first-4-True"
)
@pytest.mark.parametrize("counts", [True, False])
@pytest.mark.parametrize("batch", [1, 4])
@pytest.mark.parametrize("mode", ["direct", "store-first", "broker"])
async def test_the_key_waits_for_the_delay(simple, mode, batch, counts):
    times, attempts = [], []

    def throttle(order, context):
        if order.number == 0:
            times.append(time.monotonic())
            attempts.append(context.attempt)
            if len(times) <= 3:
                raise RetryAfter(0.03, "HTTP 429", count_attempt=counts) from ConnectionError()

    simple.invoke = throttle
    await simple.publish(*orders(2, keys=1))
    consumer = simple.consumer(
        mode=mode, batch=batch, errors={Exception: "dead"}, on_dead="continue"
    )
    await simple.consume(consumer, until=lambda: ("key-0", 1) in simple.effects())

    assert attempts == ([1, 2, 3] if counts else [1] * 4)
    assert numbers(simple.effects(), "key-0") == ([1] if counts else [0, 1])
    assert times[1] - times[0] > 0.025
    assert not simple.count(events.ConsumerPaused)


async def test_a_long_delay_is_stored_and_other_keys_pass(simple):
    def throttle(order, _context):
        if order.customer == "ann":
            raise RetryAfter("2d", "quota", count_attempt=False)

    simple.invoke = throttle
    await simple.publish(OrderPlaced("ann", 1), OrderPlaced("bob", 1))
    async with running(simple, broker="default"):
        await until(simple.done(2))

    (row,) = await simple.store.find(Query(states=[State.WAITING]), limit=9)
    assert (row.attempts, row.error, row.due_at - row.created_at) == (0, "quota", timedelta(2))
    assert simple.effects() == [("bob", 1)]


@pytest.mark.parametrize(
    ("given", "seconds"),
    [
        ("120", 120),
        (1.5, 1.5),
        ("2m", 120),
        ("400d", 400 * 86400),
        ("0", 1),
        ("1500000000", 1),
        ("Wed, 21 Oct 2015 07:28:00 GMT", 1),
    ],
)
def test_forms_of_the_delay(given, seconds):
    assert RetryAfter(given).delay == timedelta(seconds=seconds)


@pytest.mark.parametrize("form", [int, float, str])
@pytest.mark.parametrize("units_per_second", [1, 10**3, 10**6, 10**9])
def test_a_unix_time_in_any_unit(form, units_per_second):
    in_an_hour = form((time.time() + 3600) * units_per_second)

    assert RetryAfter(in_an_hour).delay.total_seconds() == pytest.approx(3600, abs=60)


@pytest.mark.parametrize(
    "given",
    [86_400_000, "4294967295", 2**63, "Fri, 31 Dec 9999 23:59:59 GMT", timedelta(0, 1798761600)],
)
def test_a_delay_of_years_is_refused(given):
    with pytest.raises(ValueError, match="check its unit"):
        RetryAfter(given)


def test_an_http_date():
    header = format_datetime(datetime.now(UTC) + timedelta(days=2, hours=1), usegmt=True)
    assert RetryAfter(header).delay.days == 2


@pytest.mark.parametrize("given", ["soon", "nan", float("inf"), None])
def test_an_invalid_delay_is_named(given):
    with pytest.raises((TypeError, ValueError), match="delay"):
        RetryAfter(given)


@pytest.mark.parametrize("backoff", [None, Backoff(), Backoff(initial="1d", maximum="1d")])
def test_a_policy_lasts_for_its_period_whatever_the_jitter(backoff):
    policy = RetryPolicy.lasting("3d", backoff=backoff)
    delays = [policy.backoff.delay(n, lambda: 1) for n in range(1, policy.max_attempts)]

    assert sum(delays[:-1], timedelta()) < timedelta(days=3) <= sum(delays, timedelta())
