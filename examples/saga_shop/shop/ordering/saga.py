"""The saga: reserve, charge, book. A step that succeeds after an abort is undone then."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from shop.module import Context, Module
from shop.ordering.messages import DeadlinePassed
from shop.ordering.orders import Model, Order, abort, send
from shop.payment import messages as payment
from shop.shipping import messages as shipping
from shop.stock import messages as stock

module = Module("ordering", Model.metadata)
on = module.consumer.on


@asynccontextmanager
async def answered(order_id: str, context: Context) -> AsyncIterator[Order]:
    """Lock the order and count a reply. An aborted order ends with its last reply."""
    order = await context.connection.get_one(Order, order_id, with_for_update=True)
    order.unanswered -= 1
    yield order
    if order.state == "compensating" and order.unanswered == 0:
        order.state = "compensated"


@on(stock.StockReserved)
async def stock_reserved(reply: stock.StockReserved, context: Context) -> None:
    """Go on to the payment."""
    async with answered(reply.order_id, context) as order:
        if order.state == "reserving":
            order.state = "charging"
            await send(order, payment.ChargePayment(order.id, order.customer, order.cents), context)
        else:
            await send(order, stock.ReleaseStock(order.id), context)


@on(payment.PaymentCharged)
async def payment_charged(reply: payment.PaymentCharged, context: Context) -> None:
    """Go on to the shipment."""
    async with answered(reply.order_id, context) as order:
        if order.state == "charging":
            order.state = "booking"
            await send(order, shipping.BookShipment(order.id, order.country), context)
        else:
            await send(order, payment.RefundPayment(order.id), context)


@on(shipping.ShipmentBooked)
async def shipment_booked(reply: shipping.ShipmentBooked, context: Context) -> None:
    """Confirm the order."""
    async with answered(reply.order_id, context) as order:
        if order.state == "booking":
            order.state = "confirmed"
        else:
            await send(order, shipping.CancelShipment(order.id), context)


@on(stock.OutOfStock)
async def out_of_stock(reply: stock.OutOfStock, context: Context) -> None:
    """Abort; there is nothing to undo."""
    async with answered(reply.order_id, context) as order:
        await abort(order, "out of stock", context)


@on(payment.PaymentDeclined)
async def payment_declined(reply: payment.PaymentDeclined, context: Context) -> None:
    """Abort, which releases the stock."""
    async with answered(reply.order_id, context) as order:
        await abort(order, "payment declined", context)


@on(shipping.ShipmentRefused)
async def shipment_refused(reply: shipping.ShipmentRefused, context: Context) -> None:
    """Abort, which refunds the payment and releases the stock."""
    async with answered(reply.order_id, context) as order:
        await abort(order, "shipping refused", context)


@on(DeadlinePassed)
async def deadline_passed(event: DeadlinePassed, context: Context) -> None:
    """Abort an order that still waits for a step."""
    order = await context.connection.get_one(Order, event.order_id, with_for_update=True)
    await abort(order, "timed out", context)


@on(stock.StockReleased)
@on(payment.PaymentRefunded)
@on(shipping.ShipmentCancelled)
async def step_undone(
    reply: stock.StockReleased | payment.PaymentRefunded | shipping.ShipmentCancelled,
    context: Context,
) -> None:
    """Only count the reply."""
    async with answered(reply.order_id, context):
        pass
