"""The exit codes of `status --check`, and the ages at which a waiting message is a problem.

docs/reference/cli.md: "`--check` exits with 1 on a problem, but not on a warning, such as an
unconfigured broker."
docs/reference/cli.md: "3 | an unreachable, locked, read-only or unmigrated store or broker"
docs/reference/settings.md: "`max_age` | `"5m"` | the limit in the outbox"

Expected output:

    without tables: exit code 3
    nothing waits: exit code 0, healthy
    max_age: 0:05:00
    a message that is 4 minutes old is overdue: False
    a message that is 6 minutes old is overdue: True
    a dead letter: exit code 1, degraded
"""

import asyncio
import json
from datetime import timedelta

from shell import postroom, sql

from postroom import Message, Postroom, Settings
from postroom.connections import sqlite3_transactions
from postroom.operations import Operations
from postroom.stores.memory import MemoryStore
from postroom.testing.clock import ManualClock
from postroom.testing.delivering import deliver

app = Postroom(Settings(store="sqlite:///shop.db", broker="sqlite:///broker.db"))
billing = app.consumer("billing", begin=sqlite3_transactions("shop.db"))


@billing.on("order", into=dict)
def bill(_order):
    pass


def check():
    result = postroom("--app", "program:app", "status", "--check", "--json", check=False)
    if result.returncode not in {0, 1}:
        return f"exit code {result.returncode}"
    return f"exit code {result.returncode}, {json.loads(result.stdout)['health']}"


async def report_ages():
    clock = ManualClock()
    store = MemoryStore(clock=clock)
    async with Postroom(Settings(broker="memory:"), store=store) as shop:
        print("max_age:", shop.settings.health.max_age)
        with store.begin() as transaction:
            shop.put(transaction, {}, type="order")
        for minutes in [4, 6]:
            clock.advance(minutes * 60 - clock.elapsed())
            by_default = await Operations(shop).status()
            lenient = await Operations(shop).status(max_age=timedelta(hours=1))
            is_overdue = len(by_default.problems) > len(lenient.problems)
            print(f"a message that is {minutes} minutes old is overdue:", is_overdue)


async def main():
    sql("shop.db", "create table orders (id)")
    print("without tables:", check())
    async with app:
        await app.store.migrate()
        print("nothing waits:", check())
        await report_ages()
        await deliver(billing, Message(type="order", payload=b"not JSON"))
        print("a dead letter:", check())


if __name__ == "__main__":
    asyncio.run(main())
