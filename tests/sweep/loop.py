"""An event loop on the manual clock, without threads, so that a seed determines the whole run."""

import asyncio
import random
import selectors
import sys
import time
from contextlib import ExitStack, contextmanager
from types import SimpleNamespace
from unittest.mock import patch

from sqlalchemy.util import greenlet_spawn

from postroom.testing.clock import ManualClock

_TICK = 0.00001
"""Each turn of the loop takes this long, so that a busy loop cannot stop the clock."""


class LoopClock(ManualClock):
    async def sleep(self, seconds):
        await asyncio.sleep(seconds)


class _Selector(selectors.SelectSelector):
    def __init__(self, clock):
        super().__init__()
        self._clock = clock

    def select(self, timeout=None):
        assert timeout is not None, "every task waits, and no timer is set"
        self._clock.advance(timeout + _TICK)
        return []


class _VirtualLoop(asyncio.SelectorEventLoop):
    """Advances the clock to the next timer instead of sleeping."""

    def __init__(self, clock):
        super().__init__(_Selector(clock))
        self.time = clock.elapsed
        self.call_soon_threadsafe = self.call_soon

    def run_in_executor(self, _executor, function, *args):
        future = self.create_future()
        future.set_result(function(*args))
        return future


def _submit_to_greenlet(_pool, job):
    """Replace a handler thread; sync code can then wait with SQLAlchemy's `await_only`."""
    job.task = asyncio.ensure_future(greenlet_spawn(job.run))


@contextmanager
def virtual_time(clock, seed):
    """Yield an `asyncio.Runner` on the clock."""
    random.seed(seed)
    with ExitStack() as stack:
        enter = stack.enter_context
        enter(patch("postroom.consumer.threads.ThreadPool._submit", _submit_to_greenlet))
        enter(patch("postroom.relay.relay.token_hex", lambda size: random.randbytes(size).hex()))
        for name, module in list(sys.modules.items()):
            if name.startswith("postroom.consumer.") and getattr(module, "time", None) is time:
                enter(patch.object(module, "time", SimpleNamespace(monotonic=clock.elapsed)))
        yield enter(asyncio.Runner(loop_factory=lambda: _VirtualLoop(clock)))
