"""Checks that matter only if something changes during a wait, which few simulated runs meet."""

import re
from dataclasses import replace
from datetime import UTC, datetime, timedelta

import asyncpg
import pytest

from postroom import Message, Query, RetryAfter, State
from postroom.consumer.attempts.admission import Admission
from postroom.consumer.attempts.shared import SharedParts
from postroom.consumer.handlers import Handlers
from postroom.consumer.result import Result, Split
from postroom.consumer.stored import worker
from postroom.consumer.transactions.database import ConsumerDatabase
from postroom.errors import StoreUnavailable
from postroom.store import Kept, Pause
from postroom.store.failover import PAUSE_ACTOR, PAUSE_REASON
from tests.consumer.conftest import _message, numbers
from tests.support.stored_messages import ROUTE, billing, drained, orders, running, store
from tests.support.waiting import until

# ruff: noqa: F401, F811


async def run_batch(consumer, messages, *, is_open=True):
    parts = SharedParts(consumer, "", stepping=True)
    admission = Admission(lambda: is_open)
    return await parts.attempts.batches.run(messages, {}, admission=admission, is_head=True)


async def test_a_batch_does_not_start_after_its_admission_has_ended(billing):
    messages = [_message(order) for order in orders(2, keys=2)]

    outcome = await run_batch(billing.consumer(batch=2), messages, is_open=False)

    assert isinstance(outcome, Split)
    assert not billing.effects()


async def test_a_batch_gets_new_events_after_a_deadlock(billing):
    consumer, seen = replace(billing.consumer(batch=2), handlers=Handlers()), []

    @consumer.on("cart", into=dict)
    async def empty(cart):
        seen.append(cart.pop("item", None))
        if len(seen) == 1:
            raise asyncpg.DeadlockDetectedError

    messages = [Message(type="cart", payload=b'{"item": "tea"}') for _ in range(2)]

    assert await run_batch(consumer, messages) is Result.DONE
    assert seen == ["tea"] * 3


async def test_a_message_that_expires_while_it_waits_for_a_connection_does_not_start(
    billing, monkeypatch
):
    run, expiry = ConsumerDatabase.run, datetime.now(UTC) + timedelta(hours=1)

    def run_late(database, work, cause=None, *arguments, **options):
        if cause is not None:
            monkeypatch.setattr(
                "postroom.relay.sweeper.Sweeper.now", lambda _: expiry + timedelta(hours=1)
            )
        return run(database, work, cause, *arguments, **options)

    monkeypatch.setattr(ConsumerDatabase, "run", run_late)
    store(billing, orders(1, keys=1), expires_at=expiry)

    async def has_ended():
        return not await billing.store.find(Query(states=(State.READY,)), limit=1)

    async with running(billing):
        await until(has_ended)

    assert not billing.effects()


async def test_rows_that_were_read_during_a_failover_do_not_run(billing, monkeypatch):
    read, workers, start = billing.store.read, [], worker.InboxWorker._start_tasks
    lost = _message(orders(9, keys=1)[-1])
    failovers = []

    def note_worker(inbox_worker):
        workers.append(inbox_worker)
        start(inbox_worker)

    async def read_from_old_server(*arguments, **options):
        entries = await read(*arguments, **options)
        if failovers or not entries:
            return entries
        failovers.append(lost.id)
        workers[0]._forget_rows()
        await workers[0].leases.renew()
        return [replace(entries[0], seq=10**6, message=lost)]

    monkeypatch.setattr(worker.InboxWorker, "_start_tasks", note_worker)
    monkeypatch.setattr(billing.store, "read", read_from_old_server)
    store(billing, orders(1, keys=1))

    async with running(billing):
        await drained(billing)

    assert failovers
    assert numbers(billing.effects(), "key-0") == [0]


async def test_a_row_that_arrives_behind_a_waiting_one_is_held(billing):
    def postpone(*_):
        raise RetryAfter(3600)

    async def has_row(state):
        return await billing.store.find(Query(states=(state,)), limit=1)

    billing.invoke = postpone
    first, second = orders(2, keys=1)
    store(billing, [first])

    async with running(billing):
        await until(lambda: has_row(State.WAITING))
        store(billing, [second])
        await until(lambda: has_row(State.HELD))

    assert not await has_row(State.READY)


async def test_no_transaction_passes_during_the_pause_after_a_failover(billing):
    database = SharedParts(billing.consumer(), "", stepping=False).database
    assert await database.verify_begin() is None
    pause = Pause(route=ROUTE, since=datetime.now(UTC), actor=PAUSE_ACTOR, cause="failover")
    database.pause.update([pause])

    with pytest.raises(StoreUnavailable, match=re.escape(PAUSE_REASON)):
        await database.store_messages([Kept("billing", _message(*orders(1, keys=1)))])

    assert not billing.stored()
