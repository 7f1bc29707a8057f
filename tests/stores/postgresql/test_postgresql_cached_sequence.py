"""With a cache on the outbox's sequence, a session may use a low number at any time."""

import pytest

from tests.stores.postgresql.fixtures import ids, lease, message, put, sent


@pytest.mark.parametrize("has_stored_marks", [False, True])
async def test_a_number_that_a_session_has_kept_is_read(sandbox, has_stored_marks):
    store = await sandbox.store()
    lanes = await lease(store)
    await sandbox.sql("alter sequence postroom_place cache 1000")
    async with sandbox.connected() as session:
        await put(session, store, message("a"))
        await sandbox.put(message("b"))
        await store.settle(lanes, sent(*await sandbox.look(store, lanes)), keep=False)
        if has_stored_marks:  # as an earlier release has left them
            await sandbox.sql("update postroom_lane set mark = 2000")
            store = await sandbox.store()
        assert await sandbox.raised(store, lanes)

        await put(session, store, message("c"))

    assert ids(await sandbox.look(store, lanes)) == ["c"]
    assert "cache 1" in (await store.server_problems())[0].fix
