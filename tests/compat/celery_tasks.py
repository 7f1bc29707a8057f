"""Queue Celery tasks in a SQLite database, for a broker in memory."""

from datetime import UTC, datetime
from unittest.mock import patch

from celery import Celery

from postroom.integrations.celery import CeleryOutbox
from tests.compat import data

TASK, QUEUE = "shop.ship", "compat-shipping"
EXPIRES = datetime(2200, 1, 1, tzinfo=UTC)
OPTIONS = {
    "plain": {},
    "compressed": {"compression": "zlib"},  # its body is stored as bytes
    "scheduled": {"eta": data.START + data.HOUR, "expires": EXPIRES, "priority": 3},
    "eager": {},
}
"""By task id."""


def celery_app():
    celery = Celery("shop", broker="memory://", set_as_current=False, fixups=[])
    celery.conf.task_default_queue = QUEUE

    @celery.task(name=TASK, shared=False)
    def ship(order, *, city):
        return f"{order} to {city}"

    return celery


async def fill(path):
    """Return the stored messages."""
    with celery_app() as celery, patch("celery.app.amqp.anon_nodename", return_value="web"):
        async with data.application(path) as (app, begin):
            tasks = CeleryOutbox(app, celery, begin=begin)
            for task_id, options in OPTIONS.items():
                celery.conf.task_always_eager = task_id == "eager"
                signature = celery.tasks[TASK].s(task_id, city="Köln")
                with begin() as connection:
                    tasks.send(connection, signature, task_id=task_id, **options)
            return await data.stored_messages(app.store)
