import asyncio

from celery import Celery
from django.db import connection
from django.tasks import task

from postroom import RetryAfter
from shop.models import Invoice

celery = Celery(broker="memory://", task_cls="postroom.integrations.django.celery:OutboxTask")
calls = []


@celery.task
def ship(order):
    calls.append(order)


@task
def bill(order, *, fail=False):
    calls.append(connection.in_atomic_block)
    Invoice.objects.create(order=f"{order}{len(calls)}")
    if fail:
        raise ValueError("declined")
    return object()  # not JSON, which must not repeat the task


@task
async def bill_async(order, *, fail=False):
    await Invoice.objects.acreate(order=order)
    if fail:
        raise ValueError("declined")


@task
async def hang():
    await asyncio.Event().wait()


@task
def slow_statement():
    with connection.cursor() as cursor:
        cursor.execute("select pg_sleep(60)")


@task(takes_context=True, queue_name="mail")
def throttled(context):
    calls.append((context.task_result.id, context.attempt))
    if len(calls) < 3:
        raise RetryAfter(0.01, count_attempt=len(calls) == 1)


def plain(*_):
    calls.append("plain")


misnamed = task(plain)
