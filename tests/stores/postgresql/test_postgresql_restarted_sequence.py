"""When the outbox's sequence goes back, every message is still read, in order."""

import pytest

from postroom.stores.postgresql import low_water_marks
from tests.stores.postgresql.fixtures import StoreFixture, ids, lease, message, sent

RESETS = {
    "truncate": ["truncate postroom_outbox restart identity"],
    "alter": ["alter sequence postroom_place restart"],
    "setval": ["select setval('postroom_place', 1, false)"],
}


@pytest.mark.soak_except("setval")
@pytest.mark.parametrize("reset", RESETS)
@pytest.mark.parametrize("count", [5, 30], ids=["below-the-mark", "past-the-mark"])
@pytest.mark.parametrize("relay", ["stopped", "running"])
async def test_all_messages_are_read_in_order(
    sandbox: StoreFixture, reset: str, count: int, relay: str
) -> None:
    store = await sandbox.store()
    lanes = await lease(store)
    await sandbox.put(*(message(f"old-{n}") for n in range(20)))
    await store.settle(lanes, sent(*await sandbox.look(store, lanes)), keep=False)
    assert await sandbox.raised(store, lanes)
    # Only now, because marks do not rise by less than the lookback.
    store._marks.lookback = low_water_marks.LOOKBACK
    if relay == "stopped":
        await store.give(lanes)
        store = await sandbox.store()
    await sandbox.sql(*RESETS[reset])
    await sandbox.put(*(message(str(n)) for n in range(count)))

    found = await sandbox.look(store, await lease(store))

    assert ids(found) == [str(n) for n in range(count)]


async def test_a_slow_check_of_the_marks_gets_the_long_timeout(sandbox, monkeypatch):
    store, timeouts = await sandbox.store(), []

    async def slow_once(work, lanes):
        assert lanes
        timeouts.append(await work.connection.fetchval("show statement_timeout"))
        if len(timeouts) == 1:
            await work.connection.execute("set local statement_timeout = 1; select pg_sleep(60)")
        return False

    monkeypatch.setattr("postroom.stores.postgresql.reading.any_hidden", slow_once)
    await sandbox.put(message("one"))

    assert ids(await sandbox.look(store, await lease(store))) == ["one"]
    assert timeouts[0] != timeouts[1] == "1min"
