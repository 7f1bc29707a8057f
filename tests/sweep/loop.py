"""An event loop on the manual clock, without threads, so that a seed determines the whole run."""

import asyncio
import importlib.util
import random
import selectors
import sys
import time
from collections import deque
from contextlib import ExitStack, contextmanager
from datetime import datetime, timedelta
from secrets import token_hex
from types import SimpleNamespace
from unittest.mock import patch

from sqlalchemy.util import greenlet_spawn

from postroom.testing.clock import ManualClock
from tests.sweep.faults import process

_PATCHED = tuple(
    f"postroom.{name}"
    for name in (
        "_internal.clock",
        "app",
        "checks",
        "consumer",
        "desk",
        "message",
        "observe",
        "operations",
        "outboxes",
        "relay",
        "tasks",
    )
)
_TICK = 0.00001
"""Each turn of the loop takes this long, so that a busy loop cannot stop the clock."""


class LoopClock(ManualClock):
    """Counts in floats, because the loop reads and advances it at every turn."""

    _seconds = 0.0

    def now(self):
        return self._now + timedelta(0, self._seconds)

    def elapsed(self):
        return self._seconds

    def advance(self, by):
        self._seconds += by

    async def sleep(self, seconds):
        await asyncio.sleep(seconds)


class ProcessLock:
    """A server's lock: it is released when its process dies, and a frozen waiter never gets it."""

    def __init__(self):
        self._owners = []
        self._released = asyncio.Event()

    async def __aenter__(self):
        while self._owners:
            await self._released.wait()
        self._owners.append(process.get())
        self._released.clear()

    async def __aexit__(self, *_):
        self.release(process.get())

    def release(self, name):
        if name in self._owners:
            self._owners.clear()
            self._released.set()


class _Task(asyncio.Task):
    """Hashes by number instead of by address, so that the order of a set of tasks repeats."""

    def __init__(self, loop, coroutine, **options):
        loop.tasks.append(self)  # the garbage collector must not close a killed process's tasks
        self._number = len(loop.tasks)
        super().__init__(coroutine, loop=loop, **options)

    def __hash__(self):
        return self._number


class _Callbacks(deque):
    """The loop's ready queue; it sets the callbacks of suspended processes aside."""

    _SKIPPED = SimpleNamespace(_cancelled=True)

    def __init__(self):
        self.suspended = {}

    def popleft(self):
        handle = super().popleft()
        if (deferred := self.suspended.get(handle._context.get(process))) is None:
            return handle
        deferred.append(handle)
        return self._SKIPPED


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
        self.tasks = []
        self._ready = _Callbacks()
        self.set_task_factory(_Task)

    def suspend(self, name):
        """Run no more code of this process, not even its `finally` blocks."""
        self._ready.suspended.setdefault(name, [])

    def resume(self, name):
        self._ready.extend(self._ready.suspended.pop(name))

    async def cancel_other_tasks(self):
        """End the run, including the tasks of suspended processes."""
        self.set_exception_handler(lambda *_: None)
        for name in list(self._ready.suspended):
            self.resume(name)
        while tasks := asyncio.all_tasks() - {asyncio.current_task()}:
            for task in tasks:
                task.cancel()
            await asyncio.sleep(1)
        self.tasks.clear()

    def run_in_executor(self, _executor, function, *args):
        future = self.create_future()
        future.set_result(function(*args))
        return future


def _submit_to_greenlet(_pool, job):
    """Replace a handler thread; sync code can then wait with SQLAlchemy's `await_only`."""
    job.task = asyncio.ensure_future(greenlet_spawn(job.run))


def _time_on(clock):
    def time_ns():
        return int(clock.now().timestamp() * 1e9)

    return SimpleNamespace(
        monotonic=clock.elapsed,
        process_time=lambda: 0.0,
        clock_gettime=lambda _: clock.elapsed(),
        time=lambda: time_ns() / 1e9,
        time_ns=time_ns,
    )


def _datetime_on(clock):
    class DatetimeType(type):
        def __instancecheck__(cls, instance):
            return isinstance(instance, datetime)

    class Datetime(datetime, metaclass=DatetimeType):
        def __new__(cls, *args, **options):
            return datetime(*args, **options)  # noqa: DTZ001

        @staticmethod
        def now(_zone):
            return clock.now()

    return Datetime


def _run_later(work):
    """Stand in for a codec's thread: other tasks run before its result arrives."""

    async def run():
        await asyncio.sleep(0.002)
        return work()

    return asyncio.ensure_future(run())


@contextmanager
def virtual_time(clock, seed):
    """Yield an `asyncio.Runner` on the clock."""
    # A module that loads during the first run would keep the real clock in it.
    if importlib.util.find_spec("postroom.consumer.runtime"):  # older releases lack it
        importlib.import_module("postroom.consumer.runtime")
    random.seed(seed)
    replacements = [
        ("time", time, _time_on(clock)),
        ("datetime", datetime, _datetime_on(clock)),
        ("token_hex", token_hex, lambda size: random.randbytes(size).hex()),
    ]
    with ExitStack() as stack:
        enter = stack.enter_context
        enter(
            patch("postroom.consumer.transactions.threads.ThreadPool._submit", _submit_to_greenlet)
        )
        enter(patch("postroom.consumer.attempts.active.Job.__hash__", lambda job: hash(job.task)))
        if turns := sys.modules.get("postroom.consumer.attempts.turns"):  # 0.3.0 has no such module
            enter(patch.multiple(turns, _process=process.get, _by_process={}))
        if fence := sys.modules.get("postroom.consumer.transactions.server_fence"):
            # Each transaction has a new connection, whose address may or may not be a reused one.
            enter(patch.object(fence, "connection_ids", lambda _joined: object()))
        if hasattr(parts := sys.modules.get("postroom.consumer.attempts.parts"), "socket"):
            # A worker's name decides how often it sends an idle heartbeat.
            machine = SimpleNamespace(getpid=lambda: 1, gethostname=lambda: "host")
            enter(patch.multiple(parts, os=machine, socket=machine))
        if blocking := sys.modules.get("postroom.codecs.blocking"):
            enter(patch.object(blocking, "_threads", lambda _: SimpleNamespace(submit=_run_later)))
        enter(patch("postroom._internal.clock._PHASE", 0, create=True))  # 0.7.0 has none
        seeded_os = SimpleNamespace(urandom=random.randbytes)
        enter(patch.object(sys.modules["postroom.message"], "os", seeded_os))
        for name, module in list(sys.modules.items()):
            for attribute, real, simulated in replacements if name.startswith(_PATCHED) else ():
                if vars(module).get(attribute) is real:
                    enter(patch.object(module, attribute, simulated))
        yield enter(asyncio.Runner(loop_factory=lambda: _VirtualLoop(clock)))
