"""Checks of a consumer: its subscription and its transactions."""

import asyncio
import sqlite3
import sys
from collections.abc import AsyncIterator, Collection
from contextlib import closing, suppress
from dataclasses import replace
from datetime import timedelta

from postroom._internal.clock import span
from postroom.broker import Broker, with_defaults
from postroom.checks.broker import broker_retention
from postroom.checks.finding import Finding, from_driver
from postroom.checks.store import old_dead
from postroom.connections.failures.outages import disk_full, outage
from postroom.connections.sqlite import sqlite3_transactions
from postroom.consumer import Consumer
from postroom.consumer.failures import reason_without_sql
from postroom.consumer.receiving.checks import refusals, unsupported_names
from postroom.consumer.receiving.groups import group_refusal
from postroom.consumer.transactions.checks import (
    MISMATCH,
    MISMATCH_FIX,
    has_recent_activity,
    uses_other_database,
)
from postroom.consumer.transactions.commit_check import CommitCheck
from postroom.consumer.transactions.executor import Executor
from postroom.drivers import file_of
from postroom.errors import NoTransaction, PostroomError, StoreError, StoreUnavailable
from postroom.events import Committed, Event
from postroom.events.observers import Observers
from postroom.settings import Retention
from postroom.store import Store, inbox_route

SETTLED = timedelta(seconds=30)
"""How long an inbox row counts as recent."""
_LOCK_SECONDS = 3.0
_FIX_DISK = "free space on the disk of the database of its `begin`"


def partly_patched() -> Finding | None:
    """Report gevent's queues between native threads, where a waiting thread may never wake."""
    monkey = sys.modules.get("gevent.monkey")
    if not monkey or not monkey.is_module_patched("queue") or monkey.is_module_patched("threading"):
        return None
    return Finding(
        about="gevent",
        problem="it has patched queues but not threads, so Postroom's worker threads may hang",
        fix="do not monkey-patch this process, or use patch_all(thread=False, queue=False)",
    )


def grace_exceeded(consumer: str, grace: timedelta) -> Finding:
    """Return the warning for a consumer that is cancelled at shutdown."""
    return Finding(
        about=f"consumer {consumer}",
        problem=f"still running after the grace period of {span(grace)}; its handlers are "
        "interrupted and their messages will be delivered again",
        fix="raise `grace` if handlers need longer",
    )


async def subscription(
    consumer: Consumer, broker: Broker, accept_losses: Collection[str]
) -> AsyncIterator[Finding]:
    """Yield why the consumer may miss messages or receive them out of order."""
    found = list(unsupported_names(consumer, broker))
    with suppress(StoreError):  # the checks of the store report it
        found[:0] = await refusals(consumer, broker, accept_losses)
        found[:0] = filter(None, [await group_refusal(consumer, broker)])
    if consumer.topics:
        check = with_defaults(broker).check_subscription
        found += await check(consumer.group, consumer.topics, repair=False)
    for one in found:
        yield replace(from_driver(f"consumer {consumer.name}", one), consumer=consumer.name)


def _fix_outage(reason: str) -> str:
    if "is locked" in reason:
        return "end the transaction of the program that has the lock"
    action = "allow writes in" if "read-only" in reason else "start"
    return f"{action} the database of its `begin`, or correct the URL there"


async def write_lock(store: Store) -> Finding | None:
    """Report a locked SQLite file, for which each consumer's probe would wait much longer."""
    if (path := file_of(store)) is None:
        return None

    def lock() -> None:
        with closing(sqlite3_transactions(path, timeout=_LOCK_SECONDS)) as begin, begin():
            pass

    try:
        await asyncio.to_thread(lock)
    except sqlite3.Error as error:
        if "is locked" in (reason := outage(error) or ""):  # the probes explain any other error
            return Finding(about="store", problem=reason, fix=_fix_outage(reason))
    return None


async def database_mismatch(consumer: Consumer) -> Finding | None:
    """Report a consumer whose transactions are not in the database of its store."""
    about = f"consumer {consumer.name}"
    if not any(True for _ in consumer.handlers):
        # Without a handler, it is unknown whether the transactions are sync or async.
        return None
    try:
        if not await uses_other_database(consumer):
            return None
    except StoreUnavailable as error:
        fix = _FIX_DISK if disk_full(error) else _fix_outage(error.reason)
        return Finding(about=about, problem=error.reason, fix=fix)
    except PostroomError as error:
        not_begun = isinstance(error.__cause__, NoTransaction)
        fix = "correct the consumer's `begin`" if not_begun else MISMATCH_FIX
        return Finding(about=about, problem=error.reason, fix=fix)
    return Finding(about=about, problem=MISMATCH, fix=MISMATCH_FIX, refuses=True)


async def missing_commit(consumer: Consumer) -> Finding | None:
    """Report a consumer whose `begin` does not commit or roll back; it writes one test row."""
    if not any(True for _ in consumer.handlers):
        return None
    about = f"consumer {consumer.name}"
    with closing(Executor(consumer)) as executor:
        try:
            problem = await CommitCheck(consumer, executor).problem(wait_for_store=True)
        except Exception as error:  # noqa: BLE001 - any error of the user's `begin`
            reason = outage(error)
            fix = _fix_outage(reason) if reason else "check the grants of the role of `begin`"
            return Finding(about=about, problem=reason or reason_without_sql(error), fix=fix)
    if problem is None:
        return None
    return Finding(about=about, problem=problem.problem, fix=problem.fix)


class FirstEffect(asyncio.Event):
    """An observer that is set once a consumer has committed a message with an inbox row."""

    def __init__(self, consumer: Consumer) -> None:
        super().__init__()
        self.began: float | None = None
        """When that attempt began, by the consumer's clock."""
        self._handlers = consumer.handlers
        self._clock = consumer.clock

    def __call__(self, event: Event) -> None:
        """Note a commit."""
        if isinstance(event, Committed) and self._handlers.uses_inbox(event.message):
            self.began = self._clock.elapsed() - event.seconds
            self.set()
            Observers.refresh()

    def _ignores(self, kind: type[Event]) -> bool:
        """See `Observers.emit`."""
        return kind is not Committed or self.is_set()

    def _tally(self, first: Event, _count: int) -> bool:
        """See `Observers.emit_each`."""
        self(first)
        return True


async def mismatch_after_commit(consumer: Consumer, effect: FirstEffect) -> AsyncIterator[Finding]:
    """After the consumer's first commit, check that its store sees the inbox row."""
    store = consumer.store
    await effect.wait()
    # The row has the time at which its transaction began, however long the handler then ran.
    age = 0 if effect.began is None else consumer.clock.elapsed() - effect.began
    within = SETTLED + timedelta(seconds=age)
    if not await has_recent_activity(store, consumer.name, within=within):
        yield Finding(about=f"consumer {consumer.name}", problem=MISMATCH, fix=MISMATCH_FIX)


async def at_start(
    consumer: Consumer, broker: Broker | None, retention: Retention
) -> AsyncIterator[Finding]:
    """Yield the findings about a consumer that has just started."""
    store = consumer.store
    route, name = inbox_route(consumer.name), consumer.broker or ""
    if old := await old_dead(store, retention, route):
        yield old
    if broker and (short := await broker_retention(name, broker, consumer.topics, retention)):
        yield short
