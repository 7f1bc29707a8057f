"""The application of the drills. Its handlers write a ledger, and fail while a fault file exists.

The variable `DRILL` has its options as JSON. As a script, it puts the orders in its arguments.
"""

import json
import os
import sys
import time
from pathlib import Path

from sqlalchemy import text

from postroom import Backoff, Context, Postroom, RetryPolicy, Route

OPTIONS = json.loads(os.environ["DRILL"])
# The third attempt is not due within a drill, so only the operator's retry can start it.
RETRY = RetryPolicy(max_attempts=10, backoff=Backoff(initial="500ms", factor=7200, maximum="1h"))
_INSERT = text("insert into ledger (account, number) values (:account, :number)")


class Declined(Exception):
    """Makes a dead letter."""


class Unavailable(Exception):
    """Pauses the consumer."""


def has_fault(name, order):
    """A fault file contains the account that it affects, or nothing for all."""
    try:
        return Path(f"{name}.fault").read_text() in {"", order["account"]}
    except FileNotFoundError:
        return False


def bill(order, context):
    if has_fault("declined", order):
        raise Declined("the card was declined")
    if has_fault("failing", order):
        raise LookupError("no tax rate")
    if has_fault("unavailable", order):
        raise Unavailable("the payment service is down")
    if has_fault("crash", order):
        os._exit(1)
    while has_fault("hang", order):
        time.sleep(0.05)
    while has_fault("progress", order):
        context.report_progress("still working")
        time.sleep(1)
    context.connection.execute(_INSERT, order)


route = Route(name="default", **({"retry": RETRY} | OPTIONS["route"]))
app = Postroom.from_url(OPTIONS["database"], routes=[route])

if not route.external:
    billing = app.consumer(
        "billing",
        lease=3,
        concurrency=2,
        retry=RETRY,
        errors={Declined: "dead", Unavailable: "pause"},
        on_dead="park",
        **OPTIONS["consumer"],
    )
    billing.on("order-placed", into=dict)(bill)

if OPTIONS["tasks"]:
    tasks = app.consumer("tasks", broker=None, lease=3, errors={Declined: "dead"}, on_dead="park")

if "ship" in OPTIONS["tasks"]:

    @app.task(name="ship", consumer=tasks, key="account")
    def ship(context: Context, account: str, number: int) -> None:
        bill({"account": account, "number": number}, context)


if "close_day" in OPTIONS["tasks"]:

    @app.periodic(2, name="close_day", consumer=tasks)
    def close_day(context: Context) -> None:
        context.connection.execute(
            text("insert into ticks values (:id)"), {"id": context.message.id}
        )


if __name__ == "__main__":
    with app.begin() as session:
        for order in json.loads(sys.argv[1]):
            if "ship" in OPTIONS["tasks"]:
                ship.defer(session, **order)
            else:
                # On a session, the put would be written only at the commit.
                app.put(session.connection(), order, type="order-placed", key=order["account"])
        if has_fault("long_transaction", order):
            time.sleep(6)  # longer than the latency objective
