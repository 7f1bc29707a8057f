"""The relay knows the database's time before it reads a row."""

from datetime import timedelta

import pytest

from postroom._internal.clock import SystemClock
from postroom.errors import StoreError
from postroom.events.observers import Observers
from postroom.relay import RelayOptions
from postroom.relay.sweeper import Sweeper
from postroom.stores.memory import MemoryStore
from tests.support.clocks import ShiftedClock, either_way


class FailingSweeps(MemoryStore):
    async def sweep(self, *_arguments, **_options):
        raise StoreError("the sweep timed out")


@either_way
async def test_neither_a_failed_sweep_nor_a_step_of_the_local_clock_shifts_expiry(shift):
    store, local = FailingSweeps(clock=SystemClock()), ShiftedClock(-shift)
    sweeper = Sweeper(store, options=RelayOptions(), clock=local, observers=Observers(()))

    with pytest.raises(StoreError):
        await sweeper.sweep([])
    local.shift *= 2

    assert abs(sweeper.now() - await store.now()) < timedelta(minutes=5)
