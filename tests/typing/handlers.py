"""Handlers that mypy and pyright must reject. Never run: an unused ignore comment is an error."""

from collections.abc import Sequence
from dataclasses import dataclass

from sqlalchemy.orm import Session

from postroom import BatchContext, Consumer, Context, Message
from postroom.outboxes import TenantConsumer


@dataclass
class Placed:
    order_id: str


@dataclass
class Paid:
    order_id: str


def paid(_event: Paid) -> None: ...
async def paid_async(_event: Paid) -> None: ...
def paid_with_context(_event: Paid, _context: Context[Session]) -> None: ...
def too_many(_event: Paid, _context: Context[Session], _more: int) -> None: ...
def raw(_event: Message) -> None: ...
def paid_list(_events: list[Paid], _context: BatchContext[Session]) -> None: ...
def paid_sequence(_events: Sequence[Paid]) -> None: ...


def other_event(consumer: Consumer, tenants: TenantConsumer) -> None:
    consumer.on(Placed)(paid)  # type: ignore[arg-type]
    consumer.on(Placed)(paid_async)  # type: ignore[arg-type]
    consumer.on(Placed, transaction=False)(paid_with_context)  # type: ignore[arg-type]
    consumer.on(Paid, Placed)(paid)  # type: ignore[arg-type]
    consumer.on(Paid, Paid, Placed)(paid)  # type: ignore[arg-type]
    consumer.on(Paid)(raw)  # type: ignore[arg-type]
    consumer.on(Paid)(too_many)  # type: ignore[arg-type]
    consumer.on("shop.paid")(paid)  # type: ignore[arg-type]
    consumer.on("shop.paid", into=Placed)(paid)  # type: ignore[arg-type]
    consumer.on(Paid, into=Placed)(paid)  # type: ignore[arg-type]
    tenants.on(Placed)(paid)  # type: ignore[arg-type]


def other_batch(consumer: Consumer, tenants: TenantConsumer) -> None:
    consumer.on_batch(Placed)(paid_list)  # type: ignore[arg-type]
    consumer.on_batch(Placed)(paid_sequence)  # type: ignore[arg-type]
    consumer.on_batch(Paid, Placed)(paid_list)  # type: ignore[arg-type]
    consumer.on_batch(Paid)(paid)  # type: ignore[arg-type]
    consumer.on_batch("shop.paid")(paid_list)  # type: ignore[arg-type]
    consumer.on_batch("shop.paid", into=Placed)(paid_list)  # type: ignore[arg-type]
    tenants.on_batch(Placed)(paid_list)  # type: ignore[arg-type]


def decorated(consumer: Consumer) -> None:
    @consumer.on(Placed)  # type: ignore[arg-type]
    @consumer.on(Paid)
    def stacked(_event: Paid) -> None: ...

    @consumer.on(Paid)
    def keeps_its_signature(_event: Paid) -> None: ...

    keeps_its_signature(Placed("1"))  # type: ignore[arg-type]
