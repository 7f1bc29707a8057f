"""Failures are recorded in the background, and trouble with that never reaches the caller."""

import asyncio
from datetime import timedelta

import pytest

from postroom import Message, events
from postroom.errors import StoreError, StoreUnavailable
from postroom.message import Entry, State
from postroom.observe.failures import FailureRecorder
from postroom.stores.memory import MemoryStore

MESSAGE = Message(type="order", payload=b"{}")
ENTRY = Entry(seq=1, route="default", lane=0, state=State.READY, message=MESSAGE, attempts=2)
DEAD = events.Dead(entry=ENTRY, error="no", blocks=False)


class CountingStore(MemoryStore):
    def __init__(self, *errors):
        super().__init__()
        self.errors, self.batches, self.tried = list(errors), [], asyncio.Event()

    async def record_failures(self, failures):
        self.tried.set()
        if self.errors:
            raise self.errors.pop()
        self.batches.append(len(failures))
        await super().record_failures(failures)


async def test_each_failure_goes_to_the_store_that_had_it():
    store, own, warnings = CountingStore(), CountingStore(), []
    recorder = FailureRecorder(store, warnings.append)
    recorder.add_consumer("billing", own)
    delay = timedelta(seconds=1)

    recorder(events.Retried(entry=ENTRY, delay=delay, error="x" * 5000))
    recorder(events.Dropped(entry=ENTRY, error="lost"))
    recorder(
        events.HandlerFailed(consumer="billing", message=MESSAGE, error="a", attempt=1, delay=delay)
    )
    recorder(events.DeadLettered(consumer="billing", message=MESSAGE, error="b"))
    await recorder.close()

    relayed, handled = await store.failures(MESSAGE.id), await own.failures(MESSAGE.id)
    assert [(one.route, one.outcome, one.attempt, len(one.error)) for one in relayed] == [
        ("default", "retry", 2, 1000),
        ("default", "dropped", None, 4),
    ]
    assert [(one.route, one.outcome) for one in handled] == [
        ("inbox:billing", "retry"),
        ("inbox:billing", "dead"),
    ]
    assert (store.batches, own.batches, warnings) == ([2], [2], [])


async def test_nothing_is_written_if_nothing_fails():
    store = CountingStore()
    recorder = FailureRecorder(store, print)

    recorder(events.Sent(entry=ENTRY))
    recorder(events.Committed(consumer="billing", message=MESSAGE, seconds=0))
    await recorder.close()

    assert not store.tried.is_set()


async def test_failures_outlast_an_outage():
    store, warnings = CountingStore(StoreUnavailable("down")), []
    recorder = FailureRecorder(store, warnings.append)

    recorder(DEAD)
    await store.tried.wait()
    await recorder.close()

    assert (store.batches, warnings) == ([1], [])


@pytest.mark.parametrize("error", [StoreError("permission denied"), KeyError("a driver's bug")])
async def test_a_store_that_refuses_gives_one_warning(error):
    store, warnings = CountingStore(error, error), []
    recorder = FailureRecorder(store, warnings.append)

    recorder(DEAD)
    await store.tried.wait()
    recorder(DEAD)
    await recorder.close()

    (warning,) = warnings
    assert str(error) in warning.problem
    assert not store.errors


async def test_the_queue_is_bounded():
    store, warnings = CountingStore(), []
    recorder = FailureRecorder(store, warnings.append)

    for _ in range(10_050):
        recorder(DEAD)
    await recorder.close()

    assert (store.batches, len(warnings)) == ([500] * 20, 1)
