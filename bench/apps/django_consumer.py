"""Postroom's consumer with Django's ORM."""

from collections.abc import Sequence

from bench.apps.django_orm import Effect
from bench.apps.workload import Order, Workload
from postroom import message
from postroom.integrations.django import DjangoConsumer


def _bill(order: Order) -> None:
    Effect.objects.create(n=order.cents)


def _bill_all(orders: Sequence[Order]) -> None:
    Effect.objects.bulk_create(Effect(n=order.cents) for order in orders)


workload = Workload.from_environment()
message(workload.topic, key="order_id")(Order)
billing = DjangoConsumer(workload.topic, **workload.options)
if workload.is_bulk:
    billing.on_batch(Order)(_bill_all)
else:
    billing.on(Order)(_bill)
