"""Write an invoice for each order."""

from postroom.integrations.django import DjangoConsumer
from shop.events import OrderPlaced
from shop.models import Invoice

billing = DjangoConsumer("billing")


@billing.on(OrderPlaced)
def write_invoice(event: OrderPlaced) -> None:
    """The invoice commits together with the inbox row, so a duplicate writes no second one."""
    Invoice.objects.create(order_id=event.order_id, cents=event.cents)
