"""The HTTP routes of ordering."""

from typing import Annotated, Literal

from fastapi import APIRouter, HTTPException, Path, status
from opentelemetry import trace
from pydantic import BaseModel, Field
from sqlalchemy.exc import IntegrityError

from shop.ordering.orders import Order, State, place
from shop.ordering.saga import module
from shop.settings import ORDER_TIMEOUT

PRICES = {"kettle": 3000, "cup": 500}
NAME = r"^[\w-]{1,64}$"

router = APIRouter()
tracer = trace.get_tracer(__name__)


class NewOrder(BaseModel):
    """The client chooses the id, so that it can repeat a request that got no response."""

    id: str = Field(pattern=NAME)
    customer: str = Field(pattern=NAME)
    item: Literal["kettle", "cup"]
    quantity: int = Field(default=1, ge=1, le=1000)
    country: str = Field(default="DE", pattern="^[A-Z]{2}$")


class Progress(BaseModel):
    """How far an order has got."""

    state: State
    reason: str | None


@router.post("/orders", status_code=status.HTTP_202_ACCEPTED)
async def post_order(new: NewOrder) -> dict[str, str]:
    """Accept an order; the saga runs after the response."""
    order = Order(**new.model_dump(), cents=PRICES[new.item] * new.quantity)
    with tracer.start_as_current_span("place order") as span:
        try:
            async with module.sessions.begin() as session, module.outbox.bind(session) as outbox:
                session.add(order)
                await place(order, ORDER_TIMEOUT, outbox)
        except IntegrityError:
            raise HTTPException(status.HTTP_409_CONFLICT, "this order exists already") from None
    return {"id": order.id, "trace_id": trace.format_trace_id(span.get_span_context().trace_id)}


@router.get("/orders/{order_id}")
async def get_order(order_id: Annotated[str, Path(pattern=NAME)]) -> Progress:
    """Return the state of an order."""
    async with module.sessions() as session:
        order = await session.get(Order, order_id)
    if order is None:
        raise HTTPException(status.HTTP_404_NOT_FOUND, "no such order")
    return Progress(state=order.state, reason=order.reason)
