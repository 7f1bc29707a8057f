from contextlib import suppress
from dataclasses import dataclass

import django_tasks
from celery import Celery
from django.db import IntegrityError, connection, transaction

from postroom import message
from postroom.integrations.django import DjangoConsumer, task

billing = DjangoConsumer("billing", broker=None, errors={Exception: "dead"})
celery = Celery(
    "shop", broker="memory://", fixups=[], task_cls="postroom.integrations.django.celery:OutboxTask"
)
seen = []


@message("shop.order-placed", key="order_id")
@dataclass
class OrderPlaced:
    order_id: str


def insert(name):
    with connection.cursor() as cursor:
        cursor.execute("insert into bills values (%s)", [name])


@billing.on(OrderPlaced)
def bill(order):
    insert(order.order_id)
    if order.order_id == "hooks":
        transaction.on_commit(lambda: seen.append("first hook"))
        transaction.on_commit(lambda: 1 / 0)
        transaction.on_commit(lambda: seen.append("third hook"))
    if order.order_id == "marked":
        with suppress(IntegrityError), transaction.atomic(savepoint=False):
            insert(order.order_id)
    if order.order_id == "fails":
        raise LookupError


@task
def welcome(name: str):
    seen.append(f"welcome {name}, atomic={connection.in_atomic_block}")
    transaction.on_commit(lambda: seen.append(f"welcomed {name}"))


@task(transaction=False)
def export():
    seen.append(f"export, atomic={connection.in_atomic_block}")


@django_tasks.task(queue_name="mail", takes_context=True)
def send_mail(context, name):
    seen.append(f"mail {name}, attempt {context.attempt}, atomic={connection.in_atomic_block}")
    if name == "fails":
        raise LookupError


@django_tasks.task(backend="atomic", queue_name="any")
def count_stock():
    seen.append(f"count, atomic={connection.in_atomic_block}")


@celery.task(name="shop.ship")
def ship(order_id):
    return order_id
