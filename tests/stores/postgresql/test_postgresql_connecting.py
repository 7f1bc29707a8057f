"""A connection that nobody wants any more while it is being made."""

import asyncio
import gc
from typing import Any

import pytest

from postroom.stores.postgresql.database import Database, Patience
from tests.stores.postgresql.fixtures import StoreFixture

STEPS = range(30)
"""Turns of the event loop, from the first word to a connection that is there."""


@pytest.mark.soak_cases("alone")
@pytest.mark.parametrize("way", [Database.connect, Database.open], ids=["alone", "pool"])
async def test_whoever_is_cancelled_leaves_no_error_behind(sandbox: StoreFixture, way: Any) -> None:
    """Python prints it below what was said, as by a consumer that is refused at its start."""
    left: list[object] = []
    asyncio.get_running_loop().set_exception_handler(lambda _, context: left.append(context))

    for steps in STEPS:
        database = Database(sandbox.url, {}, size=1, timeouts=Patience(), now=lambda: None)
        connecting = asyncio.ensure_future(way(database))
        for _ in range(steps):
            await asyncio.sleep(0)
        connecting.cancel()
        await asyncio.wait((connecting,))
        if not connecting.cancelled() and (connection := connecting.result()) is not None:
            connection.terminate()
        await database.close()
        await asyncio.sleep(0)
        gc.collect()

    assert left == []
