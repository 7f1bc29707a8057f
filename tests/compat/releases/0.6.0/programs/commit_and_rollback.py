"""A committed message takes effect, and one that was rolled back does not.

docs/explain/guarantees.md: "A committed message is published at least once, and takes effect once
in each consumer that has an inbox."

Expected output:

    billing order 42
    shipping order 42
"""

from dataclasses import dataclass

from shell import postroom

from postroom import Postroom, message

app = Postroom.from_url("sqlite:///shop.db", broker="sqlite:///broker.db")


@message("shop.order-placed", key="order_id")
@dataclass
class OrderPlaced:
    order_id: str


@app.consumer("billing").on(OrderPlaced)
def bill(order):
    print("billing order", order.order_id)


@app.consumer("shipping").on(OrderPlaced)
def ship(order):
    print("shipping order", order.order_id)


if __name__ == "__main__":
    postroom("--app", "program:app", "init")
    with app.begin() as session:
        app.put(session, OrderPlaced("41"))
        session.rollback()
    with app.begin() as session:
        app.put(session, OrderPlaced("42"))
    worker = postroom("--app", "program:app", "run", "--until-empty")
    print(*sorted(worker.stdout.splitlines()), sep="\n")
