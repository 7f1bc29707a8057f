"""At SIGTERM a worker stops being ready, finishes its handler, sends its put and exits with 0.

docs/explain/guarantees.md: "SIGTERM at any point | No partial work | Idle lanes are released
immediately, the others when their publish ends; exit code 0"
docs/guides/run.md: "On SIGTERM or Ctrl-C, running handlers finish, and then the relay has five
seconds to send what they have put."
docs/guides/deploy.md: "While a handler has run for too long. From SIGTERM on."

Expected output:

    before SIGTERM: /ready 200, /live 200, /health healthy
    after SIGTERM: /ready 503, /live 200
    exit code: 0
    bills: ['o-1']
    invoices: ['sent']
    lanes with an owner: []
"""

import asyncio
import signal
from pathlib import Path

from shell import DEADLINE, free_address, get, running, sql, until

from postroom import Postroom, Settings
from postroom.connections import sqlite3_transactions

app = Postroom(Settings(store="sqlite:///shop.db", broker="sqlite:///broker.db"))
begin = sqlite3_transactions("shop.db")


@app.consumer("billing", begin=begin).on("order.placed", transaction=False)
def bill(order, context):
    Path("started").touch()
    until(Path("proceed").exists)
    context.put({}, type="invoice.made", key=order.key)


async def prepare():
    async with app:
        await app.store.migrate()
    with begin() as connection:
        app.put(connection, {}, type="order.placed", key="42", id="o-1")


if __name__ == "__main__":
    asyncio.run(prepare())
    address = free_address()
    ready, live, health = (f"http://{address}/{path}" for path in ["ready", "live", "health"])
    with running("--app", "program:app", "run", "--listen", address) as worker:
        until(Path("started").exists)
        until(lambda: get(ready)[0] == 200 and get(health)[1]["status"] == "healthy")
        print(f"before SIGTERM: /ready 200, /live {get(live)[0]}, /health healthy")
        worker.send_signal(signal.SIGTERM)
        until(lambda: get(ready)[0] != 200)
        print(f"after SIGTERM: /ready {get(ready)[0]}, /live {get(live)[0]}")
        Path("proceed").touch()
        print("exit code:", worker.wait(DEADLINE))
    print("bills:", sql("shop.db", "select message_id from postroom_inbox"))
    invoices = "select state from postroom_outbox where type = 'invoice.made'"
    print("invoices:", sql("shop.db", invoices))
    owned = "select number from postroom_lane where owner is not null"
    print("lanes with an owner:", sql("shop.db", owned))
