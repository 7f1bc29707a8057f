"""The tasks of the Django project, which need Django's setup.

Recordings name `send_receipt` by its import path, so it cannot move.
"""

from decimal import Decimal

from django.tasks import task

from postroom import RetryPolicy
from postroom.integrations import django as postroom_django

calls = []
refunds = []


@task(takes_context=True)
def send_receipt(context, order, *, city):
    result = context.task_result
    calls.append({"id": result.id, "queue": result.task.queue_name, "order": order, "city": city})


@postroom_django.task(key="order", retry=RetryPolicy(max_attempts=1))
def charge(order: int, amount: Decimal):
    raise RuntimeError(f"declined {amount!r} for {order!r}")


@charge.on_failure
def refund(error, order, amount):
    refunds.append([error, order, str(amount)])
