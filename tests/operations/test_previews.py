"""A token changes exactly the previewed messages, once."""

import pytest

from postroom.operations import Selection
from tests.operations.system import ACTOR

SELECTIONS = {
    "replay": (Selection(), 5),
    "discard": (Selection(), 5),
    "release": (Selection(), 1),
    "retry": (Selection(), 1),
    "discard_waiting": (Selection(consumer="billing"), 1),
}


@pytest.mark.parametrize("action", SELECTIONS)
async def test_a_token_applies_once(system, action):
    await system.fill()
    selection, count = SELECTIONS[action]
    before = system.dump()
    preview = await system.operations.preview(action, selection)
    assert system.dump() == before

    first = await system.operations.apply(preview.token, actor=ACTOR)
    after = system.dump()
    second = await system.operations.apply(preview.token, actor=ACTOR)

    assert (len(preview.messages), preview.total) == (count, count)
    assert (first.changed, first.skipped) == (count, 0)
    assert (second.changed, second.skipped) == (0, count)
    assert system.dump() == after != before
    assert sum(one.count for one in await system.operations.audit()) == count
    outcome = await system.operations.outcome(preview.token)
    where = {"replay": "pending", "retry": "pending", "release": "dead"}.get(action, "finished")
    assert getattr(outcome, where) == count
