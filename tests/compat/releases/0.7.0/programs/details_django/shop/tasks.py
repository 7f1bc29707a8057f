from datetime import datetime

import django_tasks
from django.db import connections, transaction

from postroom.integrations.django import DjangoConsumer, get_postroom, periodic, put, task

billing = DjangoConsumer("billing", broker=None, errors={Exception: "dead"})
exports = DjangoConsumer("exports", using="orders", broker=None)
seen, left_open = [], []


def insert(name, using="default"):
    with connections[using].cursor() as cursor:
        cursor.execute("insert into bills values (%s)", [name])


@get_postroom().middleware
def note_the_tenant(context):
    if tenant := context.message.headers.get("tenant"):
        seen.append(f"tenant {tenant}")
    yield


@billing.on("shop.order-placed")
def bill(order):
    insert(order.key)
    insert(order.key, "orders")
    transaction.on_commit(lambda: seen.append(f"hook {order.key}"))
    put({}, type="billed", key=order.key)
    if order.key == "fails":
        raise LookupError
    if order.key == "open":
        left_open.append(transaction.atomic())
        left_open[-1].__enter__()


@task
def welcome(name: str):
    seen.append(f"welcome {name}")
    if name == "fails":
        raise LookupError


@task(consumer=exports)
def export():
    seen.append(f"export in {[name for name in connections if connections[name].in_atomic_block]}")


@periodic("0 3 1 1 *")
def close_year(at: datetime):
    seen.append(f"close_year {at.utcoffset()}")


@django_tasks.task(queue_name="mail", takes_context=True)
def send_mail(context):
    seen.append(context.task_result.id)


@django_tasks.task
async def fetch(page):
    seen.append(f"fetch {page}")


@django_tasks.task(backend="atomic")
def count_stock(name):
    insert(name, "orders")
    if name == "uncounted":
        raise LookupError
