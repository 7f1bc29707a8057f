from dataclasses import dataclass

from postroom import message
from postroom.integrations.django import DjangoConsumer, put
from shop.models import Invoice


@message("shop.placed", key="order")
@dataclass
class Placed:
    order: str


@message("shop.billed")
@dataclass
class Billed:
    order: str


billing = DjangoConsumer("billing", batch=5)


@billing.on(Placed)
def bill(event, _context):
    Invoice.objects.create(order=event.order)
    put(Billed(event.order))
