"""Record the calls of a run, and fail chosen ones."""

import asyncio
import random
from collections import Counter
from contextvars import ContextVar
from dataclasses import dataclass
from typing import NamedTuple

KINDS = ("outage", "timeout", "deadlock", "refusal")
WHILE = 25
"""Seconds for which a lasting fault fails every call of its name; longer than a lease."""
IN_TRANSACTION = ("begin", "sql.", "commit")
"""The prefixes of the calls on a connection of `begin`."""
POOL = "pool"
"""Names the wait for a connection, which delays no other transaction."""
_REPEATS = 2
"""Identical calls, such as idle polls, are each failed only the first times that they occur."""

process = ContextVar("process", default=None)
"""The name of the simulated process; calls from outside any process never fail."""


class Call(NamedTuple):
    process: str
    name: str
    subject: str
    """The messages that it concerns, if known."""
    number: int


class Fault(NamedTuple):
    call: Call
    kind: str
    when: str
    """`once`, `while`, or `after` the call took effect."""

    def __str__(self):
        return "/".join(map(str, (*self.call, self.kind, self.when)))

    @classmethod
    def parse(cls, text):
        *call, number, kind, when = text.split("/")
        return cls(Call(*call, int(number)), kind, when)


def covering(faults):
    """Yield faults so that each call fails in one way, and each name of a call in every way.

    A fault that is left out repeats another one, for another message or at another time.
    """
    calls = set()
    ways = set()
    for fault in faults:
        way = (fault.call.process, fault.call.name, fault.kind, fault.when)
        if fault.call not in calls or way not in ways:
            yield fault
        calls.add(fault.call)
        ways.add(way)


class Injector:
    def __init__(self, clock, fault, trace):
        self.fault = fault
        self.possible = []
        """Every fault that the calls of this run can have."""
        self.began = None
        """When the fault first occurred."""
        self.trace = trace
        self._clock = clock
        self._counts = Counter()

    async def call(self, name, work, errors, *, subject="", lasting_effect=True):
        """Await `work`, or raise one of `errors`, which maps each kind to a factory.

        Without `lasting_effect`, as for a read or a statement that is then rolled back, a failure
        after the call is the same as one before it.
        """
        if process.get() is None:
            return await work()
        identity = process.get(), name, subject
        self._counts[identity] += 1
        call = Call(*identity, self._counts[identity])
        await asyncio.sleep(random.uniform(0, 0.004))
        await self.reach(name, "before")
        self._record(call, errors, lasting_effect)  # only now: a stop may have cancelled it
        if (fault := self._fault_of(call, errors)) is None:
            self.trace(name, subject)
            result = await work()
            if result not in ([], ()):  # an idle poll triggers nothing
                await self.reach(name, "after")
            return result
        self.trace(name, subject, "FAILS")
        if fault.when == "after":
            await work()
        return await self._fail(fault, errors)

    async def reach(self, name, when):
        """Report that the process is just `before` or `after` a call."""

    async def _fail(self, fault, errors):
        if fault.kind == "timeout":
            await asyncio.sleep(1)
        error = errors[fault.kind]()
        raise error

    def _record(self, call, errors, lasting_effect):
        if self.fault is None and call.number <= _REPEATS:
            self.possible += [Fault(call, k, when) for k in errors for when in ("once", "while")]
            if lasting_effect:
                self.possible += [Fault(call, k, "after") for k in KINDS[:2] if k in errors]

    def _fault_of(self, call, _errors):
        if self.fault is None:
            return None
        if call == self.fault.call:
            self.began = self._clock.elapsed()
            return self.fault
        return self.fault if self.active and call[:2] == self.fault.call[:2] else None

    @property
    def active(self):
        """Whether a lasting fault is in progress."""
        lasting = self.began is not None and self.fault.when == "while"
        return lasting and self._clock.elapsed() < self.began + WHILE


@dataclass
class _Breakpoint:
    place: tuple
    skip: int
    delay: float
    reached: asyncio.Future


class Outage(NamedTuple):
    """Fails this share of the matching calls; if not all of them, then in random ways."""

    process_prefix: str
    call_prefixes: tuple
    share: float


class PlannedInjector(Injector):
    """Fails the calls that a history names; the kind `kill` ends the calling process instead."""

    def __init__(self, clock, trace, on_fault):
        super().__init__(clock, None, trace)
        self.closed = False
        """Whether the run is over, so that no remaining task may do I/O."""
        self._on_fault = on_fault
        self._planned = {}
        """By the name of a call: the kind, `when` and end of its fault."""
        self.outages = []
        self.slow_calls = []
        """Tuples with the prefixes of the calls that have a high latency."""
        self.stalls = {}
        """By a call's name and `before` or `after`: the seconds for which it stands still."""
        self._breakpoints = []

    def plan(self, name, kind, when, seconds):
        """`when` is that of a `Fault`, or `while-after`: each call fails after its effect."""
        self._planned[name] = kind, when, self._clock.elapsed() + seconds

    async def wait_for_call(self, name, when, *, skip, delay, timeout):
        """Return the name of the process that makes the call, and delay it; None if none does."""
        point = _Breakpoint((name, when), skip, delay, asyncio.get_running_loop().create_future())
        self._breakpoints.append(point)
        await asyncio.wait([point.reached], timeout=timeout)
        self._breakpoints.remove(point)
        return point.reached.result() if point.reached.done() else None

    async def reach(self, name, when):
        is_watched = self._breakpoints or self.slow_calls or self.stalls
        if not is_watched or process.get() in {"operator", None}:
            return
        if delay := self.stalls.get((name, when)):
            await asyncio.sleep(delay)
        # A late reading of the store's clock would make messages expire late, as documented.
        if name != "store.now" and any(map(name.startswith, self.slow_calls)):
            await asyncio.sleep(random.uniform(0, 0.03 if name.startswith(IN_TRANSACTION) else 0.3))
        for point in list(self._breakpoints):
            if point.place == (name, when) and not point.reached.done():
                point.skip -= 1
                if point.skip < 0:
                    point.reached.set_result(process.get())
                    await asyncio.sleep(point.delay + 0.001)  # the waiting step acts first

    def _record(self, *_):
        pass

    def _fault_of(self, call, errors):
        if self.closed:
            raise asyncio.CancelledError
        for outage in self.outages:
            is_in_process = call.process.startswith(outage.process_prefix)
            is_cut_off = is_in_process and call.name.startswith(outage.call_prefixes)
            if is_cut_off and outage.share == 1 and "outage" in errors:
                return Fault(call, "outage", "while")
            if is_cut_off and random.random() < outage.share:
                kind = random.choice(list(errors))
                is_late = kind in {"outage", "timeout"} and random.random() < 0.5
                return Fault(call, kind, "after" if is_late else "once")
        if call.name not in self._planned:
            return None
        kind, when, end = self._planned[call.name]
        if self._clock.elapsed() > end or kind not in {*errors, "kill"}:
            return None
        if kind == "kill" and call.process == "operator":
            return None
        if not when.startswith("while") or kind == "kill":
            del self._planned[call.name]
        return Fault(call, kind, when.removeprefix("while-"))

    async def _fail(self, fault, errors):
        await self._on_fault(fault)
        await super()._fail(fault, errors)
