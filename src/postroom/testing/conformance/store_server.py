"""Test the methods that may have a neutral answer: each answer must be true for its database."""

import pytest

from postroom.errors import SettingsError
from postroom.store import Store
from postroom.store.failover import OtherServerError
from postroom.testing.conformance.stage import SECOND, Stage, StoreHooks, message


class ServerTests(StoreHooks):
    """The schema, the server's identity, finding work, and external routes."""

    async def test_a_migrated_store_is_complete(self, stage: Stage) -> None:
        store = stage.store

        assert isinstance(store, Store)
        assert not await store.pending_migrations()
        assert not await store.uses_alembic()
        assert not await store.server_problems()

    async def test_a_transaction_is_found_in_its_database(self, stage: Stage) -> None:
        here = await stage.store.located()

        assert here is None or await stage.run(here) == 1

    async def test_only_the_current_server_is_recorded(self, stage: Stage) -> None:
        store = stage.store
        server = await store.server(max_age=0)

        with pytest.raises(OtherServerError):
            await store.record_server("mail", "another", previous=None, pause=False)
        if server is not None:
            assert await store.record_server("mail", server, previous=None, pause=False) is None
            assert await stage.run(store.on_server(server)) == 1

        assert [record.server for record in await store.server_records()] == (
            [server] if server else []
        )

    async def test_a_poll_does_not_hide_a_ready_row(self, stage: Stage) -> None:
        lanes = await stage.lease()
        await stage.put(message("a"))

        pending = await stage.store.pending_work(lanes)
        rows, _ = await stage.store.new_rows(after=0, count=9, seqs=())

        assert "default" in pending.ready | pending.needs_sweeps
        assert {row.route for row in rows} <= {"default"}

    async def test_ordinary_rows_wait_for_no_connector(self, stage: Stage) -> None:
        store, lanes = stage.store, await stage.lease()
        await stage.put(message("a"))
        await stage.send_all(lanes)

        assert not await store.has_external(before=stage.clock.now() + SECOND)
        assert not await store.unverified()
        if store.external_refusal("default") is not None:
            with pytest.raises(SettingsError):
                await store.replication_source()
