"""A copy that fails while another one takes effect, in a transaction that nobody sees into."""

import asyncio

import pytest

from postroom.store import Kept
from postroom.store.outcome import Dead
from tests.stores.postgresql.fixtures import Plant, StoreFixture, message, run, waiting

HASTY: Plant = ("keep", "new.state <> 'ready'", "false")
"""Looks at the marks that are committed, and at no others."""


@pytest.mark.parametrize("plant", [None, HASTY])
@pytest.mark.parametrize("end", ["commit", "rollback"])
async def test_a_failed_copy_is_stored_only_if_no_other_takes_effect(
    sandbox: StoreFixture, end: str, plant: Plant | None
) -> None:
    """It would be a dead letter of something that has happened, and could block its key."""
    store = await sandbox.store(*([plant] if plant else []))
    failed = Kept("shipping", message("a"), Dead("poison", blocks=True), attempts=9)

    async with sandbox.connected() as first, sandbox.connected() as second:
        effect = first.transaction()
        await effect.start()
        assert await run(first, store.mark("shipping", "a")) == 1
        keeping = asyncio.ensure_future(run(second, store.keep([failed])))
        if plant:
            await keeping
        else:
            await waiting(sandbox, first)
        await (effect.commit() if end == "commit" else effect.rollback())
        stored = await keeping

    assert stored == (1 if plant or end == "rollback" else 0)
    assert await sandbox.sql("select from postroom_inbox where message_id = ''") == []


async def test_what_was_not_tried_waits_for_nobody(sandbox: StoreFixture) -> None:
    store = await sandbox.store()

    async with sandbox.connected() as first, first.transaction():
        assert await run(first, store.mark("shipping", "a")) == 1
        async with sandbox.connected() as second:
            kept = store.keep([Kept("shipping", message("a"))])
            assert await asyncio.wait_for(run(second, kept), 20) == 1
