"""Start and stop the shop."""

from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from random import Random

from postroom.app import in_background
from postroom.web.demo.history import create_history
from postroom.web.demo.shop import Shop
from postroom.web.demo.traffic import Traffic


@asynccontextmanager
async def running_shop(directory: Path, *, traffic: bool = True) -> AsyncIterator[Shop]:
    """Run the shop, its relay and its consumers during the block, on new files in `directory`.

    The block starts once the first orders and their failures exist. Without `traffic`, no further
    orders arrive. Raises SettingsError if the directory holds the files of an earlier run.
    """
    shop = Shop(directory)
    async with AsyncExitStack() as stack:
        stack.callback(shop.close)
        postroom = await stack.enter_async_context(shop.postroom)
        await shop.create_tables()
        await stack.enter_async_context(postroom.running_relay())
        for consumer in shop.consumers:
            await stack.enter_async_context(postroom.running_consumer(consumer))
        await create_history(shop)
        if traffic:
            await stack.enter_async_context(in_background(Traffic(shop, Random()).run))  # noqa: S311 - sample data
        stack.callback(shop.faults.stop)
        yield shop
