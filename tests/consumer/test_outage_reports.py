"""Which pause a worker's heartbeat reports."""

import math
import time
from datetime import timedelta

import pytest

from postroom import events
from postroom.consumer.attempts.outages import Outages

PAUSED = events.ConsumerPaused(consumer="billing", error="gone\nin detail", delay=timedelta(0))
RESUMED = events.ConsumerResumed(consumer="billing")


def after(*seen):
    outages = Outages()
    for event in seen:
        outages(event)
    return outages


def reported(outages, seconds, *, starts=(), effect=-math.inf):
    now = time.monotonic()
    for _ in range(2):
        outages.update(now + seconds, [now + start for start in starts], now + effect)
    return outages.reason


def test_a_pause_counts_from_its_second_look_until_an_effect():
    outages = after(PAUSED)
    outages.update(time.monotonic(), (), -math.inf)

    assert outages.reason == ""
    assert reported(outages, 1000) == "gone"
    outages(RESUMED)
    assert reported(outages, 1) == "gone"
    assert reported(outages, 1, effect=0.5) == ""


@pytest.mark.parametrize(
    ("start", "effect", "reason"),
    [(-1, -math.inf, ""), (1, -math.inf, "gone"), (1, 1, "gone"), (1, 100, "")],
)
def test_a_long_call_does_not_keep_a_recovered_consumer_paused(start, effect, reason):
    outages = after(PAUSED, RESUMED, PAUSED, RESUMED)

    assert reported(outages, 200, starts=[start], effect=effect) == reason
