"""Run `shop.py` on each URL of the command line in turn, until it has handled one job."""

import asyncio
import os
import runpy
import sys

from postroom.events import Committed


async def handle_one(name):
    shop = runpy.run_path("shop.py", run_name="shop")
    app, committed = shop["app"], asyncio.Event()
    async with app:
        await app.store.migrate()
        transaction = app.begin()
        if hasattr(transaction, "__aenter__"):
            async with transaction as session:
                shop["submit"](session, name)
        else:
            with transaction as session:
                shop["submit"](session, name)
        with app.observing(lambda event: isinstance(event, Committed) and committed.set()):
            async with app.running_consumer(app.consumers[0]), app.running_relay():
                await asyncio.wait_for(committed.wait(), 60)


for number, url in enumerate(sys.argv[1:]):
    sys.stderr.write(f"{url}\n")
    os.environ["DATABASE_URL"] = url
    asyncio.run(handle_one(f"job-{number}."))
