"""The conformance suite tells a late call from a stalled machine."""

import asyncio
from datetime import timedelta

import pytest

from postroom.testing.conformance._deadline import answered_within
from tests.brokers.timing import NEVER, advance_loop_clock, paused_loop_clock

SECOND = timedelta(seconds=1)


async def sleep_while_the_clock_jumps(seconds, jump):
    with paused_loop_clock():
        task = asyncio.create_task(answered_within(SECOND, asyncio.sleep(seconds, "answer")))
        for _ in range(5):
            await asyncio.sleep(0)
        advance_loop_clock(jump)
        return await task


async def test_a_stall_does_not_fail_a_punctual_call():
    assert await sleep_while_the_clock_jumps(0.98, NEVER) == "answer"


async def test_a_slightly_late_call_fails():
    with pytest.raises(AssertionError, match="no answer within 1 s"):
        await sleep_while_the_clock_jumps(1.02, 1.01 * SECOND)
