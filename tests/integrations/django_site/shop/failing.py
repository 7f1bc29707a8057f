"""Consumers that fail on a message while `errors` has its key."""

from postroom.integrations.django import DjangoConsumer
from shop.models import Invoice

errors = {}
billing = DjangoConsumer("billing", errors={Exception: "dead"}, on_dead="park")
audit = DjangoConsumer("audit", errors={Exception: "dead"}, mode="broker")
elsewhere = DjangoConsumer("elsewhere", errors={Exception: "dead"}, using="other")


@billing.on("shop.placed")
@billing.on("<img src=x>", topic="shop.foreign")
@audit.on("shop.audited")
@elsewhere.on("shop.moved")
def write_invoice(message, _context):
    if message.key in errors:
        raise errors[message.key]
    Invoice.objects.create(order=message.id[-12:])
