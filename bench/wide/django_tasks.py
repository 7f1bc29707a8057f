"""A Django project with one task of `django.tasks`."""

import sys
import time

import django
from django.conf import settings
from django.core.management import execute_from_command_line
from django.db import connection, transaction
from django.tasks import task

from bench.wide.rows import arguments
from bench.wide.shop import django_settings

if not settings.configured:
    settings.configure(**django_settings(arguments()))
    django.setup()


@task
def work(number: int) -> None:  # noqa: ARG001
    """Insert the row of an effect."""
    with connection.cursor() as cursor:
        cursor.execute("insert into effect (at) values (%s)", [time.time()])


def drain() -> None:
    """Enqueue as many calls as the first argument says, and run them."""
    with transaction.atomic():
        for number in range(int(sys.argv[1])):
            work.enqueue(number)
    execute_from_command_line(["manage.py", "postroom", "run", "--until-empty"])
