"""Close a driver at the end of a block."""

from contextlib import asynccontextmanager


@asynccontextmanager
async def closing_driver(driver):
    try:
        yield driver
    finally:
        await driver.close()
