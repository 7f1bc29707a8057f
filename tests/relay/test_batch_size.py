"""Batches grow during a backlog, and shrink when it ends or the broker is slow or fails."""

from dataclasses import replace
from datetime import timedelta

import pytest

from postroom import events
from postroom.relay import RelayOptions
from postroom.relay.batch_size import BatchSize
from postroom.stores.memory import MemoryStore
from postroom.stores.postgresql import PostgresqlStore
from tests.relay.conftest import note

GROWING = RelayOptions(batch=10, max_batch=40, overlap=1)


def backlog(stage, count, start=0):
    """Commit messages of one key, which the broker may take in one call."""
    stage.options = GROWING
    stage.route = replace(stage.route, pipelined_keys=True)
    stage.commit(*(note(str(number)) for number in range(start, start + count)))


async def warmed(stage):
    """Return a relay that knows the busy lane, so that each read fills its batch."""
    backlog(stage, 200)
    relay = stage.relay()
    await relay.step()
    stage.events.clear()
    return relay


def sizes(stage):
    return [len(event.entries) for event in stage.seen(events.Read)]


async def test_batches_grow_to_the_maximum_and_keep_the_order(stage):
    await stage.settle_down(await warmed(stage))

    assert sizes(stage)[:4] == [10, 20, 40, 40]
    assert stage.arrived() == [str(number) for number in range(200)]


async def test_the_next_backlog_starts_small_again(stage):
    relay = await warmed(stage)
    await stage.settle_down(relay)
    stage.events.clear()

    backlog(stage, 100, start=200)
    await stage.settle_down(relay)

    assert sizes(stage)[:4] == [1, 10, 20, 40]


async def test_a_failure_returns_to_the_smallest_batch(stage):
    relay = await warmed(stage)
    for _ in range(3):
        await relay.step()
    stage.broker.down(times=1)
    await relay.step()
    stage.clock.advance(timedelta(seconds=1))
    await relay.step()

    assert sizes(stage) == [10, 20, 40, 40, 10]


def test_a_slow_round_halves_the_batch_and_a_moderate_one_keeps_it():
    size = BatchSize(MemoryStore(), GROWING)
    seen = []
    for seconds in (0.1, 0.1, 0.4, 0.6, 0.4, 0.6, 0.6):
        size.record(sent=size.current, seconds=seconds)
        seen.append(size.current)

    assert seen == [20, 40, 40, 20, 20, 10, 10]


@pytest.mark.parametrize(
    ("store", "options", "largest"),
    [
        (PostgresqlStore("postgresql:///shop"), RelayOptions(), 2_000),
        (PostgresqlStore("postgresql:///shop"), RelayOptions(batch=100), 100),
        (PostgresqlStore("postgresql:///shop"), RelayOptions(max_batch=500), 500),
        (MemoryStore(), RelayOptions(), 500),
        (MemoryStore(), RelayOptions(max_batch=3_000), 3_000),
    ],
)
def test_by_default_only_the_default_batch_grows_and_only_on_postgresql(store, options, largest):
    size = BatchSize(store, options)
    for _ in range(5):
        size.record(sent=size.current, seconds=0)

    assert size.current == largest


def test_a_maximum_below_the_batch_is_refused():
    with pytest.raises(ValueError, match="max_batch must be at least batch, which is 500"):
        RelayOptions(max_batch=100)
