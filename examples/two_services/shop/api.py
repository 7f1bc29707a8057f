"""The shop's HTTP API. It needs only its database, so it takes orders while the broker is down."""

import os
from typing import Annotated

from fastapi import FastAPI, Path
from pydantic import BaseModel, Field

from messages import OrderPlaced
from postroom import Postroom
from shop.database import Order, engine

# A request only writes to the outbox; `postroom run` publishes it from another process.
postroom = Postroom.from_engine(engine, broker=os.environ["BROKER_URL"], sends=[OrderPlaced])
api = FastAPI(title="Shop")

NAME = r"^[\w-]{1,64}$"
OrderId = Annotated[str, Path(pattern=NAME)]


class NewOrder(BaseModel):
    """What a customer orders."""

    customer: str = Field(pattern=NAME)
    country: str = Field(pattern=r"^[A-Z]{2}$")
    net_cents: int = Field(gt=0, le=1_000_000)


@api.put("/orders/{order_id}", status_code=204)
def place_order(order_id: OrderId, order: NewOrder) -> None:
    """Place an order. The client chooses the id, so it can safely repeat a failed request."""
    with postroom.begin() as session:  # commits the order and its message, or neither
        if session.get(Order, order_id) is None:
            session.add(Order(id=order_id, customer=order.customer, net_cents=order.net_cents))
            placed = OrderPlaced(order_id, order.customer, order.country, order.net_cents)
            postroom.put(session, placed)


@api.get("/ready", status_code=204)
def ready() -> None:
    """Answer the health check."""
