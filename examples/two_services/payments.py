"""A stand-in for your payment provider. It keeps its charges in memory."""

from typing import Annotated

from fastapi import FastAPI, Header
from pydantic import BaseModel

api = FastAPI(title="Payments")


class Charge(BaseModel):
    """An amount to take from a customer."""

    order_id: str
    customer: str
    cents: int


charges: dict[str, Charge] = {}


@api.post("/charges")
async def create_charge(charge: Charge, idempotency_key: Annotated[str, Header()]) -> Charge:
    """Charge once for each key; a repeat gets the first result."""
    return charges.setdefault(idempotency_key, charge)


@api.get("/charges")
async def list_charges(customer: str) -> list[Charge]:
    """Return a customer's charges, oldest first."""
    return [charge for charge in charges.values() if charge.customer == customer]
