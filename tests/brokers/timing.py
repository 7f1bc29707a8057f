"""Helpers for testing timeouts independently of machine load."""

import asyncio
from datetime import timedelta
from unittest.mock import patch

from postroom.testing.conformance._deadline import answered_within

NEVER = timedelta(minutes=10)
"""Longer than a test may run: a call that returns did not wait for this."""


async def publish_in_time(broker, *messages, timeout):
    """Publish and return the results; fail if the driver overruns the timeout."""
    return list(await answered_within(timeout, broker.publish(messages, timeout=timeout)))


def paused_loop_clock():
    """Return a context manager in which no asyncio timeout expires and no sleep ends."""
    loop = asyncio.get_running_loop()
    now = loop.time()
    return patch.object(loop, "time", lambda: now)


def advance_loop_clock(span):
    """Move the clock of this test's event loop forward."""
    loop = asyncio.get_running_loop()
    before = loop.time
    loop.time = lambda: before() + span.total_seconds()
