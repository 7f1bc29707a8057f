"""A sweep deletes a consumer's dead row once a duplicate of the message has taken effect."""

import pytest

from postroom.store import Kept, inbox_route
from postroom.store.outcome import Dead
from postroom.stores.polling.transaction import Transaction as PollingTransaction
from postroom.stores.postgresql.transaction import Transaction as PostgresqlTransaction
from postroom.stores.sqlite.dialect import SqliteTransaction
from postroom.testing.conformance.stage import Stage, StoreHooks, message

_QUERY_METHODS = (
    (PostgresqlTransaction, "rows"),
    (PollingTransaction, "raw"),
    (SqliteTransaction, "raw"),
)


class IdleDeadRowTests(StoreHooks):
    """For the SQL stores, which compare their dead rows with the inbox page by page."""

    async def test_dead_rows_are_read_again_only_after_a_message_was_handled(
        self, stage: Stage, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        queries = []
        for kind, name in _QUERY_METHODS:
            monkeypatch.setattr(kind, name, _recording(getattr(kind, name), queries))
        dead = Dead(error="given up", blocks=False)
        await stage.run(stage.store.keep([Kept("shipping", message("dead"), dead)]))
        await stage.mark("shipping", "other")
        stage.clock.advance(60)
        lanes = await stage.lease(routes={inbox_route("shipping"): True})

        for _ in range(5):
            stage.clock.advance(1)
            await stage.store.sweep(lanes, limit=10, orphans=True)
        idle_pages = queries.count("dead-page")
        await stage.mark("shipping", "dead")
        await stage.store.sweep(lanes, limit=10, orphans=True)

        assert idle_pages == 1
        assert await stage.ids() == []


def _recording(method, queries):
    def record(tx, query, **values):
        queries.append(query)
        return method(tx, query, **values)

    return record
