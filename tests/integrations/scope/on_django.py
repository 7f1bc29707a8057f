"""The scenario's operations in Django; they run in a process of their own."""

import asyncio

import django
from asgiref.sync import sync_to_async
from django.conf import settings
from django.core.management import call_command
from django.db import connection, transaction
from django.db.backends.signals import connection_created
from django.utils import translation

from tests.integrations.scope.rule import OPTIONS, Scenario

# ruff: noqa: PLC0415 - these imports need the settings
BACKEND = "postroom.integrations.django.tasks.PostroomBackend"
TASK_TABLES = ("postroom_schedule", "postroom_unique", "postroom_worker")
# Otherwise the next path's consumer would look like a rename, and wait for a move.
RECORDS = ("postroom_subscription", "postroom_consumer")
opened = set()


def start(database):
    options = OPTIONS | {"modules": [__package__]}
    settings.configure(
        DATABASES={"default": database},
        INSTALLED_APPS=["postroom.integrations.django"],
        POSTROOM={"broker": "memory:", "routes": [{"name": "default", "consumers": ["mail"]}]},
        TASKS={
            "default": {"BACKEND": BACKEND, "OPTIONS": options},
            "atomic": {"BACKEND": BACKEND, "OPTIONS": options | {"atomic": True}},
        },
    )
    django.setup()
    call_command("migrate", verbosity=0)
    execute("create table effect (name text)")
    connection_created.connect(lambda connection, **_: opened.add(connection), weak=False)


def check(path):
    for table in ("effect", "postroom_outbox", "postroom_inbox", *TASK_TABLES, *RECORDS):
        execute(f"delete from {table}")  # noqa: S608
    connection.close()
    opened.clear()
    asyncio.run(Scenario(OnDjango(), path).check())


def execute(sql, *values):
    with connection.cursor() as cursor:
        cursor.execute(sql, values)
        return cursor.fetchall() if cursor.description else None


def then_close(function):
    try:
        return function()
    finally:
        connection.close()


class Work:
    def swap_state(self, _name):
        is_inherited = translation.get_language() == "de"
        translation.activate("de")
        return is_inherited

    def read(self):
        execute("select * from effect")

    def write(self, name):
        if not connection.in_atomic_block:
            transaction.set_autocommit(False)
        execute("insert into effect values (%s)", name)

    def commit(self):
        # A transaction outside an atomic block is left for Postroom to commit.
        if connection.in_atomic_block:
            execute("commit")

    def leave_uncommitted(self, name):
        transaction.atomic().__enter__()
        self.write(name)


class OnDjango:
    is_async = False

    def __init__(self):
        from postroom.integrations.django import DjangoPostroom, declared_tasks

        self.host = DjangoPostroom()
        self.tasks = declared_tasks
        declared_tasks._consumers.clear()  # those of the previous path

    def work(self, _connection):
        return Work()

    async def run_async(self, function, *arguments):
        await sync_to_async(function)(*arguments)

    async def put(self, events, **options):
        from postroom.integrations.django import put

        await asyncio.to_thread(then_close, transaction.atomic(lambda: put(*events, **options)))

    async def defer(self, task, names):
        defer_all = transaction.atomic(lambda: [task.defer(name) for name in names])
        await asyncio.to_thread(then_close, defer_all)

    def declare_task(self, scenario):
        from tests.integrations.scope import django_jobs

        django_jobs.scenario = scenario
        task = django_jobs.run.using(backend="atomic" if scenario.has_transaction else "default")
        (consumer,) = task.get_backend().postroom_consumers()

        def enqueue():
            for name in scenario.names:
                task.enqueue(name)

        return consumer, lambda: asyncio.to_thread(then_close, enqueue)

    async def in_request(self, receiver, headers, body):
        @transaction.atomic
        def view():
            Work().read()
            return receiver.receive(headers, body)

        return await asyncio.to_thread(then_close, view)

    def bound(self, consumer):
        from postroom.integrations.django.outbox import get_postroom

        return get_postroom(), consumer

    def connections_in_use(self):
        return sum(wrapper.connection is not None for wrapper in opened)

    def rows(self):
        return [name for (name,) in then_close(lambda: execute("select name from effect"))]
