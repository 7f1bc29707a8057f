"""Everything that can happen to an outbox, in every order: the rules hold after each step.

Writers commit and roll back, relays join, crash, freeze and come back, the broker fails in every
way it can, people replay and discard, time passes. After each of these the whole outbox is
compared with what the world saw, and at the end everything heals and must drain.
"""

import pytest
from hypothesis import settings
from hypothesis.stateful import run_state_machine_as_test

from tests.properties.choices import (
    Put,
)
from tests.properties.machine import LONG, STEPS, MemoryMachine, SqliteMachine

pytestmark = pytest.mark.slow


@pytest.mark.timeout(3600 if LONG else 600)
@pytest.mark.parametrize(
    ("machine", "examples"),
    [
        (MemoryMachine, 8),
        pytest.param(MemoryMachine, 2000 if LONG else 30, marks=pytest.mark.soak),
        pytest.param(SqliteMachine, 500 if LONG else 10, marks=pytest.mark.soak),
    ],
)
def test_the_rules_hold_after_every_step(machine, examples):
    run_state_machine_as_test(
        machine, settings=settings(max_examples=examples, stateful_step_count=STEPS)
    )


@pytest.mark.parametrize("machine", [MemoryMachine, SqliteMachine])
def test_a_row_that_takes_an_overdue_rows_seq_keeps_its_order(machine):
    now, later = (Put(type="go", key="a", deliver_in=delay, expires_in=0) for delay in (0, 20))
    state = machine()
    state.begin(keep=True, stops_key=True, batch=500, overlap=1, relays=1, first=[later, now])
    world = state.here
    world.step(world.healthy)
    world.leave(world.healthy)
    world.write([now])
    world.clock.advance(60)
    world.write([now])
    state.teardown()

    assert [int(message_id[:8], 16) for message_id in world.ledger.arrived] == [2, 3, 1, 4]
    assert [int(sent.headers["postroom-seq"]) for sent in world.broker.arrived] == [2, 1, 3, 4]
