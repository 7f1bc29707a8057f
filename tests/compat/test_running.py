"""A release's running attempt is listed, holds its key, and is repeated if its worker is lost."""

import pytest

from postroom import Query
from postroom.errors import InvalidOperation
from postroom.operations import Operations, Selection
from tests.compat import data, databases, running
from tests.compat.cases import assert_written_as_released, each_database
from tests.compat.data import START, name_of
from tests.compat.recordings import each_release_with_older_in_soak, load
from tests.compat.running import LEASE, LONG
from tests.support.waiting import until

pytestmark = each_database


@pytest.fixture
async def database(release, server):
    async with databases.restored(release, "running", server, now=START) as database:
        if server == databases.SQLITE:
            running.restore_files(database, load(release / "sqlite-running.json")["files"])
        yield database


@each_release_with_older_in_soak("sqlite-running.sql")
@pytest.mark.soak_except("sqlite")  # the last test checks the form on each database
async def test_released_heartbeats_are_read(database):
    busy, stopped = running.workers()
    operations = Operations(database.application())

    assert list(await database.store.workers()) == [busy, stopped]
    timeline = await operations.timeline(LONG.id)
    assert [outcome.state for outcome in timeline.consumers] == ["running"]
    selection = Selection(consumer="billing", ids=[LONG.id])
    with pytest.raises(InvalidOperation, match="is running"):
        await operations.discard_waiting(selection).apply(actor="Zoë")
    # Its request names a process of that release, which has stopped before the migration.
    assert await database.store.cancellations("billing") == {}


@each_release_with_older_in_soak("sqlite-running.sql")
@pytest.mark.soak_except("sqlite")
async def test_a_released_handover_holds_its_key_until_its_worker_is_lost(database):
    handled = []
    store = database.store
    lease_seconds = 15
    options = {"broker": None, "poll": 0.05, "lease": lease_seconds}
    billing = data.consumer("billing", store, database.begin, handled, **options)

    await data.consume_until(billing, "long", "same-key")
    assert list(map(name_of, handled)) == ["other-key"]

    async def is_postponed():
        """An overdue worker gets one more chance to renew its row."""
        (entry,) = await store.find(Query(ids=[LONG.id]), limit=1)
        return entry.due_at is not None and entry.due_at > database.clock.now()

    database.clock.advance(2 * LEASE)
    async with data.running(billing):
        await until(is_postponed)
        database.clock.advance(lease_seconds / 2)
        await until(lambda: len(handled) == 3)
    assert list(map(name_of, handled)) == ["other-key", "long", "same-key"]


async def test_running_attempts_are_stored_as_released(server):
    await assert_written_as_released("running", server, running.fill, converted={"error"})
