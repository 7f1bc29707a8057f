"""The sync handler with Django's ORM, on psycopg."""

import django
from django.db import connection, models, transaction

from bench.workers.workload import CLAIM, number_in

django.setup()


class _Effect(models.Model):
    n = models.IntegerField(primary_key=True)

    class Meta:
        app_label = "bench"
        db_table = "effect"

    def __str__(self) -> str:
        return str(self.n)


def handle(_connection: object, number: int) -> None:
    """Insert one row."""
    _Effect.objects.create(n=number)


def handle_job(number: int) -> None:
    """Handle a queue's job, in autocommit mode."""
    handle(connection, number)


def claim_jobs() -> None:
    """Run one thread of the hand-written worker."""
    while True:
        with transaction.atomic(), connection.cursor() as cursor:
            cursor.execute(CLAIM)
            if row := cursor.fetchone():
                handle(connection, number_in(row[0]))
