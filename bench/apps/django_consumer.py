"""Postroom's consumer with Django's ORM."""

from collections.abc import Sequence

from django.db import models

from bench.apps.workload import Order, Workload
from postroom import message
from postroom.integrations.django import DjangoConsumer


class _Effect(models.Model):
    id = models.AutoField(primary_key=True)
    n = models.IntegerField()

    class Meta:
        app_label = "bench"
        db_table = "effect"

    def __str__(self) -> str:
        return str(self.n)


def _bill(order: Order) -> None:
    _Effect.objects.create(n=order.cents)


def _bill_all(orders: Sequence[Order]) -> None:
    _Effect.objects.bulk_create(_Effect(n=order.cents) for order in orders)


workload = Workload.from_environment()
message(workload.topic, key="order_id")(Order)
billing = DjangoConsumer(workload.topic, batch=workload.batch)
if workload.is_bulk:
    billing.on_batch(Order)(_bill_all)
else:
    billing.on(Order)(_bill)
