"""An application with a consumer and tasks, on the database in `DATABASE_URL`."""

import asyncio
import os
import sys
import time
from dataclasses import dataclass
from pathlib import Path

from sqlalchemy import make_url

from postroom import Postroom, RetryPolicy, message

URL = os.environ["DATABASE_URL"]
IS_ASYNC = make_url(URL).get_dialect().is_async

app = Postroom.from_url(URL, broker="sqlite:///broker.db")
billing = app.consumer("billing")


@message("shop.order-placed", key="city")
@dataclass
class OrderPlaced:
    city: str


def say(text):
    sys.stdout.write(f"{text}\n")
    sys.stdout.flush()


def bill(order, _context):
    say(f"billed {order.city}")


async def bill_async(order, context):
    bill(order, context)


billing.on(OrderPlaced)(bill_async if IS_ASYNC else bill)


@app.task(transaction=False, retry=RetryPolicy(max_attempts=1))
def print_label(city: str) -> None:
    if not Path("paper").exists():
        raise ValueError(f"no paper in {city}")
    say(f"printed {city}")


@app.task(transaction=False)
def hang() -> None:
    say("hanging")
    time.sleep(3600)


@app.task(transaction=False)
async def start_a_program() -> None:
    process = await asyncio.create_subprocess_exec(sys.executable, "-c", "raise SystemExit(7)")
    say(f"the program exited with {await process.wait()}")


@app.periodic("0 3 29 2 *", timezone="Europe/Warsaw", transaction=False)
def close_books() -> None:
    say("closed the books")


def commit(write):
    """Call `write` with a session, and commit."""

    async def commit_async():
        async with app.begin() as session:
            write(session)
        await session.bind.dispose()

    if IS_ASYNC:
        with asyncio.Runner(loop_factory=asyncio.SelectorEventLoop) as runner:
            runner.run(commit_async())
    else:
        with app.begin() as session:
            write(session)
