"""One worker that runs one handler at a time starts stored messages without a key oldest first."""

import sqlite3
from contextlib import closing
from dataclasses import replace
from types import SimpleNamespace

import pytest

from postroom.connections import run
from postroom.consumer.stored import reading
from postroom.consumer.stored.read_ahead import ReadAhead
from postroom.message import Entry, State
from postroom.relay import RelayOptions
from postroom.store import Addressed
from postroom.store.lane import Lane, lane_of
from tests.consumer.conftest import OrderPlaced, _message
from tests.support.stored_messages import ROUTE, running
from tests.support.waiting import until


def keyless(number, padding=0):
    message = _message(OrderPlaced("nobody", number, "x" * padding))
    return replace(message, id=f"order-{number}", key=None)


def keyed(number, key):
    return _message(OrderPlaced(key, number))


def store(billing, messages):
    with closing(sqlite3.connect(billing.path, timeout=60)) as connection, connection:
        connection.execute("begin immediate")
        run(connection, billing.store.insert([Addressed(ROUTE, each) for each in messages]))


async def started_of(billing, messages, count=None, **options):
    """Store the messages, then run a worker until it has started `count` of them, or all."""
    started = []
    billing.invoke = lambda order, _context: started.append(order.number)
    store(billing, messages)
    async with running(billing, **{"concurrency": None, **options}):
        await until(lambda: len(started) >= (count or len(messages)))
    return started


@pytest.mark.parametrize("options", [{}, {"concurrency": 1}, {"batch": 10}], ids=str)
async def test_a_backlog_of_several_reads_starts_oldest_first(simple, options):
    messages = [keyless(number) for number in range(200)]

    assert await started_of(simple, messages, **options) == list(range(200))


async def test_messages_with_keys_do_not_change_the_order_of_the_others(simple):
    messages = [keyed(n, f"key-{n % 10}") if n % 2 else keyless(n) for n in range(200)]

    started = await started_of(simple, messages)

    assert [number for number in started if not number % 2] == list(range(0, 200, 2))


@pytest.mark.parametrize("limit", [("_MAX_ROWS", 128), ("_MAX_BYTES", 64_000)], ids=str)
async def test_a_backlog_that_exceeds_the_memory_starts_oldest_first(simple, monkeypatch, limit):
    monkeypatch.setattr(reading, *limit)
    messages = [keyless(number, padding=1000) for number in range(200)]

    assert await started_of(simple, messages) == list(range(200))


async def test_a_message_does_not_wait_for_the_backlog_of_a_key(simple, monkeypatch):
    monkeypatch.setattr(reading, "_MAX_ROWS", 128)
    last = keyless(2000)
    assert lane_of(None, last.id) != lane_of("ann", "")

    started = await started_of(simple, [*(keyed(n, "ann") for n in range(2000)), last], count=100)

    assert 2000 in started[:100]


async def test_a_message_that_commits_during_a_read_is_not_passed(simple, monkeypatch):
    read, reads = simple.store.read, []

    async def miss_one_lane(lanes, **limits):
        """Like MySQL's store, if that lane was still empty when the lanes were chosen."""
        reads.append(await read(lanes, **limits))
        return [row for row in reads[-1] if len(reads) > 1 or row.message.id != "order-1"]

    monkeypatch.setattr(simple.store, "read", miss_one_lane)

    assert await started_of(simple, [keyless(number) for number in range(3)]) == [0, 1, 2]


async def test_a_message_that_fills_its_lane_starts(simple, monkeypatch):
    monkeypatch.setattr(reading, "_MAX_BYTES", 64_000)

    assert await started_of(simple, [keyless(0, padding=20_000), keyless(1)]) == [0, 1]


def test_a_small_result_with_little_free_memory_may_hide_a_large_message(simple):
    parts = SimpleNamespace(options=simple.consumer(), observers=None, running=None)
    planner = reading.ReadPlanner(parts, ReadAhead(), None, RelayOptions())
    lanes = [Lane(ROUTE, 0, 1)]
    read = reading.Read((), lanes, limit=64, per_lane=64, max_bytes=300_000, was_low=True)
    small = Entry(seq=1, route=ROUTE, lane=0, state=State.READY, message=keyless(0))

    planner.note_result(read, [small])

    assert planner.has_backlog(lanes, read)
