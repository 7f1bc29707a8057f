"""The task that recordings name by its import path, so it cannot move. It needs Django's setup."""

import django

if django.VERSION < (6,):
    from django_tasks import task
else:
    from django.tasks import task

calls = []


@task(takes_context=True)
def send_receipt(context, order, *, city):
    result = context.task_result
    calls.append({"id": result.id, "queue": result.task.queue_name, "order": order, "city": city})
