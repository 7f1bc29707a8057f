"""Django handlers that use a second database, or change a connection; each runs in a process."""
# ruff: noqa: S608

import asyncio
from contextlib import suppress

import django
from django.conf import settings
from django.core.management import call_command
from django.db import IntegrityError, connections, transaction
from django.db.backends.signals import connection_created

from postroom import RetryPolicy
from postroom.connections import separate_commits
from postroom.testing.delivering import deliver
from tests.consumer.conftest import OrderPlaced


def execute(sql, using="default"):
    with connections[using].cursor() as cursor:
        cursor.execute(sql)
        return [row[0] for row in cursor.fetchall()] if cursor.description else None


def handle_all(databases, handler, orders, **options):
    from postroom.integrations.django import DjangoConsumer  # noqa: PLC0415 - needs the settings

    settings.configure(
        DATABASES=databases,
        INSTALLED_APPS=["postroom.integrations.django"],
        POSTROOM={"broker": "memory:"},
    )
    django.setup()
    call_command("migrate", verbosity=0)
    for alias in databases:
        execute("create table effect (number int unique)", alias)
    connections.close_all()
    consumer = DjangoConsumer("billing", concurrency=1, retry=RetryPolicy(max_attempts=1))
    consumer.on(OrderPlaced, **options)(handler)
    return [result.name for result in asyncio.run(deliver(consumer, *orders))]


def write_to_both(databases):
    """Return the results, the rows of each database, and what the commit hooks saw."""
    hooks = []

    def handler(order):
        insert = f"insert into effect values ({order.number})"
        if order.number % 2:
            execute(insert, "other")
        else:
            with transaction.atomic("other"):
                execute(insert, "other")
        with suppress(IntegrityError), transaction.atomic("other"):
            execute(insert, "other")
        transaction.on_commit(lambda: hooks.append(connections["default"].in_atomic_block), "other")
        execute(insert)
        with separate_commits():
            execute(f"insert into effect values ({order.number + 100})")
        assert not order.trouble

    orders = [OrderPlaced(f"c{number}", number, "fails" * (number < 2)) for number in range(4)]
    results = handle_all(databases, handler, orders)
    rows = [execute("select number from effect order by 1", alias) for alias in databases]
    return results, rows, hooks


def change_session(database, has_transaction):
    """Return the state and the process id that each message finds; the second changes the state."""
    seen = []

    def handler(order):
        connection = connections["default"]
        state = execute("show work_mem")[0], getattr(connection, "schema_name", "public")
        seen.append((state, execute("select pg_backend_pid()")[0]))
        if order.number == 1 and hasattr(connection, "schema_name"):
            connection.schema_name = "east"
        elif order.number == 1:
            execute("set session work_mem = '77MB'")

    connection_created.connect(lambda **_: execute("set work_mem = '5MB'"), weak=False)
    orders = [OrderPlaced("ann", number) for number in range(12)]
    handle_all({"default": database}, handler, orders, transaction=has_transaction)
    return seen
