"""What a worker reports as the limit of its rate."""

import asyncio
from collections import deque
from types import SimpleNamespace

import pytest

from postroom.consumer.attempts import bottleneck
from postroom.consumer.attempts.bottleneck import Usage, UsageWindow, find_bottleneck
from postroom.consumer.attempts.stats import Success, Totals
from postroom.stores.memory import MemoryStore
from postroom.stores.sqlite import SqliteStore

QUICK = Usage(rate=430, attempts=6.8, connecting=2.5, handlers=0.03, cores=0.97)
WAITING = Usage(rate=72, attempts=7.9, connecting=0.3, handlers=7.3, cores=0.2)
BLOCKING = Usage(rate=41, attempts=7, connecting=4, handlers=0.83, cores=0.1, loop_lag=0.03)
ONE_AT_A_TIME = Usage(rate=28, attempts=1, connecting=0.07, handlers=0.86, cores=0.15)


def find(usage, *, keys=100, ago=0, seconds=0.1, transaction=True, sqlite=False, **options):
    recent = deque(
        Success(-ago, seconds, str(number % keys) if keys else None, transaction)
        for number in range(100)
    )
    defaults = {"concurrency": 8, "batch": 1, "rate_limit": None, "versions": None}
    store = SqliteStore("unopened.db") if sqlite else MemoryStore()
    return find_bottleneck(usage, recent, SimpleNamespace(store=store, **defaults | options))


@pytest.mark.parametrize(
    ("usage", "situation", "expected"),
    [
        (QUICK, {}, "transactions"),
        (QUICK, {"sqlite": True}, "transactions"),
        (QUICK._replace(rate=100, cores=0.25), {}, "transactions"),  # a CPU quota
        (QUICK._replace(attempts=0.9), {"keys": 1}, "transactions"),
        (QUICK, {"batch": 100}, "cpu"),
        (QUICK, {"batch": 100, "keys": 1}, "cpu"),
        (QUICK, {"transaction": False}, "cpu"),
        (QUICK, {"versions": "checked"}, "cpu"),
        (QUICK._replace(rate=45, handlers=0.9), {}, "cpu"),
        (WAITING, {}, "concurrency"),
        (WAITING, {"keys": 0}, "concurrency"),
        (WAITING, {"sqlite": True, "transaction": False}, "concurrency"),
        (WAITING, {"ago": 50, "seconds": 60}, "concurrency"),
        (WAITING, {"ago": 50}, None),  # the handlers hang
        (WAITING, {"keys": 8}, "key"),
        (WAITING._replace(rate=19, connecting=6, handlers=1.8), {}, "connections"),
        (WAITING._replace(rate=100, connecting=6.2, handlers=1.5), {}, "connections"),
        (WAITING._replace(connecting=6, handlers=0.1), {"batch": 100}, "connections"),
        (QUICK._replace(connecting=4, cores=0.5), {}, "transactions"),  # a distant database
        (WAITING, {"batch": 100, "ago": 9}, "concurrency"),
        (WAITING._replace(batch_conflicts=1), {"batch": 100, "ago": 50}, "deadlocks"),
        (BLOCKING, {"handlers": [asyncio.sleep]}, "event_loop"),
        (WAITING._replace(rate=9, handlers=0.9), {"sqlite": True}, "write_lock"),
        (ONE_AT_A_TIME, {"keys": 1}, "key"),
        (ONE_AT_A_TIME, {"keys": 1, "concurrency": 1}, "key"),
        (ONE_AT_A_TIME, {"concurrency": 1}, "concurrency"),
        (ONE_AT_A_TIME, {"keys": 1, "rate_limit": "28/s"}, None),
        (ONE_AT_A_TIME, {}, None),
    ],
)
def test_the_bottleneck_follows_from_the_usage(usage, situation, expected, monkeypatch):
    monkeypatch.setattr(bottleneck, "time", SimpleNamespace(monotonic=lambda: 0))

    assert find(usage, **situation) == expected


def usage_after(rates, failures=0):
    window = UsageWindow()
    count = 0
    for second, rate in enumerate([0, *rates]):
        count += rate
        seconds = count, count / 2, count / 4, count / 8
        window.add(Totals(second, count, failures * second, 0, *seconds), loop_lag=0)
    return window.usage()


@pytest.mark.parametrize("earlier", [[1_000] * 20 + [8] * 7, [1_000, 0]])
def test_the_usage_covers_the_last_ten_seconds_of_continuous_work(earlier):
    assert usage_after([*earlier, 8, 8, 8]) == Usage(
        rate=8, attempts=8, connecting=4, handlers=2, cores=1
    )


def test_a_consumer_that_is_new_or_idle_or_failing_has_no_usage():
    assert usage_after([8, 8]) is None
    assert usage_after([8, 8, 8, 8, 0]) is None
    assert usage_after([8, 8, 8, 8], failures=9) is None
