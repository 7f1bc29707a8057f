"""The rate limit that a consumer's processes share."""

import asyncio
from itertools import pairwise

import pytest

from postroom import Backoff, RateLimit, events
from postroom.consumer.rate_limit import RateLimiter
from postroom.errors import SettingsError, StoreError
from postroom.stores.memory import MemoryStore
from postroom.stores.token_bucket import reserve
from tests.support.stored_messages import assert_in_order, orders, running
from tests.support.waiting import until
from tests.sweep.loop import LoopClock, virtual_time


@pytest.mark.parametrize("text", ["2000/s", "50/s", "3/s", "20/min"])
def test_three_processes_share_the_rate(text):
    clock, limit, starts = LoopClock(), RateLimit.parse(text), []
    store, interval = MemoryStore(clock=clock), limit.per.total_seconds() / limit.count

    async def process(number):
        limiter = RateLimiter(store, "mail", limit)
        while await limiter.acquire(lambda: 8 if len(starts) < 300 else 0):
            starts.append((clock.elapsed(), number))

    async def run():
        await asyncio.gather(*map(process, range(3)))

    with virtual_time(clock, 1) as runner:
        runner.run(run())

    steady = starts[120:]
    gaps = [later[0] - earlier[0] for earlier, later in pairwise(steady)]
    assert gaps == pytest.approx([interval] * len(gaps), abs=0.0002)
    assert min([number for _, number in steady].count(n) for n in range(3)) > 30


def test_a_clock_that_was_set_back_costs_one_interval():
    assert reserve(10**12, 10**9, interval=10**5, burst=1, wanted=1)[:2] == (1, 10**5)


async def test_waiting_costs_no_attempt_survives_a_restart_and_delays_no_stop(simple):
    await simple.publish(*orders(5, keys=1))
    limit = RateLimit(1, "1h", burst=2)
    for run in (1, 2):
        async with running(simple, broker="default", rate_limit=limit):
            await until(lambda: simple.done(5)() and simple.stored() == 3)
            await until(lambda run=run: simple.count(events.LanesTaken) == run)
            await asyncio.sleep(0.05)
    assert len(simple.effects()) == 2
    assert simple.query("select sum(attempts) from postroom_outbox") == [(0,)]

    async with running(simple, rate_limit="200/s"):
        await until(lambda: not simple.stored())
    assert_in_order(simple, orders(5, keys=1))


async def test_no_handler_starts_while_the_bucket_cannot_be_written(simple, monkeypatch):
    async def refuse(*_args, **_options):
        raise StoreError("permission denied")

    monkeypatch.setattr(simple.store, "take_tokens", refuse)
    await simple.publish(*orders(1, keys=1))
    async with running(simple, broker="default", rate_limit="9/s", probe=Backoff(initial=0.01)):
        await until(lambda: simple.count(events.ConsumerPaused) > 1)
        assert not simple.effects()
        monkeypatch.undo()
        await until(simple.effects)


@pytest.mark.parametrize(
    ("text", "count", "per"),
    [("50/s", 50, 1), ("100 per minute", 100, 60), ("10 / 15m", 10, 900), ("0.5/second", 0.5, 1)],
)
def test_forms_of_a_rate(text, count, per):
    assert RateLimit.parse(text) == RateLimit(count, per)


@pytest.mark.parametrize("rate", [50, "50", "0/s", "-1/s", "5/0s", "5/month", "1.2.3/s", ""])
async def test_an_invalid_rate_is_refused(simple, rate):
    with pytest.raises(SettingsError, match="rate_limit"):
        simple.consumer(mode="direct", rate_limit=rate)


@pytest.mark.parametrize("options", [{"mode": "broker"}, {"mode": "direct", "batch": 2}])
async def test_options_that_would_break_the_limit_are_refused(simple, options):
    with pytest.raises(SettingsError, match="rate_limit"):
        simple.consumer(rate_limit="5/s", **options)


def test_tokens_held_through_a_stall_are_refused_but_steady_delays_are_not():
    clock = LoopClock()
    limiter = RateLimiter(MemoryStore(clock=clock), "mail", RateLimit(5))

    def start(at, acquired_at):
        clock.advance(at - clock.elapsed())
        return limiter.count_start(acquired_at)

    with virtual_time(clock, 1):
        assert [start(7, 0), start(8, 1)] == [False, False]
        assert [start(14, 7.5), start(15, 8.5)] == [True, True]
        assert [start(16, 16), start(30, 17)] == [True, False]
