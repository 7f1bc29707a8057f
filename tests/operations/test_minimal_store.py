"""A store with none of the optional protocols gets their fallbacks and refusals."""

import pytest

from postroom import Postroom
from postroom.desk.desk import Desk
from postroom.errors import InvalidOperation, StoreError
from postroom.operations import Operations
from tests.support.timelines import minimal_store


@pytest.fixture
def minimal(system):
    app = system.postroom
    store = minimal_store(app.store)
    return Postroom(app.settings, store=store, brokers=app.brokers)


async def test_a_timeline_needs_no_optional_protocol(system, minimal):
    (dead,) = await system.dead(key="a")

    timeline = await Operations(minimal).timeline(dead)

    assert timeline.message.id == dead


async def test_a_change_that_needs_one_is_refused(minimal):
    with pytest.raises(InvalidOperation, match="keeps no pauses"):
        await Operations(minimal).pause(route="parcels", actor="ada")
    with pytest.raises(StoreError, match="cannot add to its audit log"):
        await Desk(minimal.store).record("replay", detail="", count=1)
