"""Send Celery tasks through the outbox."""

from datetime import UTC, datetime
from decimal import Decimal
from uuid import uuid4

from postroom.testing.harness import Harness

VALUES = [datetime(2030, 1, 2, tzinfo=UTC), uuid4(), Decimal("1.10"), b"\xff\0", "é"]


def send(app, tasks, signature, **options):
    with Harness(app) as harness:
        with app.begin() as session:
            task_id = tasks.send(session, signature, **options)
        harness.drain()
    return task_id
