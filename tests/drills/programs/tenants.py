"""The application of the drills on many outboxes, which `tenants.json` lists.

As a script, it puts the orders in its arguments in the outbox of the tenant `shop`.
"""

import json
import sys
from pathlib import Path

from postroom import Outboxes, Postroom, Route, Settings, TenantConsumer
from postroom.connections import sqlite3_transactions

ROUTES = [Route(name="default", per_outbox=True)]


def urls():
    return {name: f"sqlite:///{name}.db" for name in json.loads(Path("tenants.json").read_text())}


def begin_for(tenant):
    return sqlite3_transactions(f"{tenant}.db")


billing = TenantConsumer("billing", begin_for=begin_for, lease=3)


@billing.on("order-placed", into=dict)
def bill(order, context):
    insert = "insert into ledger (account, number) values (:account, :number)"
    context.connection.execute(insert, order)


if __name__ == "__main__":
    outbox = Postroom(Settings(store="sqlite:///shop.db", outbox_name="shop", routes=ROUTES))
    with begin_for("shop")() as connection:
        for order in json.loads(sys.argv[1]):
            outbox.put(connection, order, type="order-placed", key=order["account"])
else:
    app = Outboxes.from_settings()
    app.add_consumer(billing)
