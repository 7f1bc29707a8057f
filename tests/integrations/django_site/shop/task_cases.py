import asyncio
import json
import sys
from contextlib import suppress
from dataclasses import replace
from datetime import timedelta
from io import StringIO
from unittest import skipUnless
from unittest.mock import patch

from asgiref.sync import async_to_sync, sync_to_async
from django.conf import settings
from django.core.checks import run_checks
from django.core.management import call_command
from django.db import connection, transaction
from django.tasks import task_backends
from django.test import SimpleTestCase, TestCase, TransactionTestCase, override_settings, tag
from django.utils import timezone

from postroom import Backoff, Message, RetryPolicy, chain_headers
from postroom.connections.await_check import AwaitCheck
from postroom.connections.django.scope import call_sessions
from postroom.connections.handlers.tracked_threads import track_running_loop
from postroom.errors import InvalidMessage, NoTransaction, UnknownType
from postroom.integrations.django import get_postroom
from postroom.integrations.django.celery import OutboxTask
from postroom.integrations.django.tables import outbox_entries
from postroom.integrations.django.tasks import signals
from postroom.integrations.django.testing import deliver, outbox_messages
from postroom.message.chain import caused_by
from postroom.message.derived_ids import DerivedIds
from postroom.operations.status.upgrade import changed_defaults
from postroom.process.handler_work import work_of
from shop import jobs
from shop.models import Invoice

# ruff: noqa: PT027 - Django's runner has no pytest


def with_options(**options):
    retry = RetryPolicy(max_attempts=2, backoff=Backoff(initial="10ms", maximum="10ms"))
    options = {"retry": retry, "poll": "10ms", **options}
    return override_settings(TASKS={"default": settings.TASKS["default"] | {"OPTIONS": options}})


def run(*consumers, until=lambda: True):
    for _ in range(100):
        call_command("postroom", "run", *consumers, "--until-empty", stdout=StringIO())
        if until():
            return
    raise AssertionError("the condition never held")


def invoices():
    return sorted(Invoice.objects.values_list("order", flat=True))


class Upgrading(SimpleTestCase):
    def notes(self):
        notes = changed_defaults(get_postroom(), task_backends["default"].postroom_consumers())
        return " ".join(note.problem for note in notes if note.about.startswith("consumer"))

    def test_doctor_says_whether_a_task_is_retried(self):
        assert "task that raises is not retried" in self.notes()
        assert "retries last" not in self.notes()
        with with_options():
            assert "not retried" not in self.notes()


class Enqueuing(TestCase):
    databases = "__all__"

    def setUp(self):
        jobs.calls.clear()

    def test_run_after(self):
        due = timezone.now().replace(microsecond=0) + timedelta(hours=1)

        result = jobs.bill.using(run_after=due).enqueue("a")

        (entry,) = outbox_entries("default")
        assert (entry.message.id, entry.message.deliver_at) == (result.id, due)
        assert entry.state == "scheduled"

    def test_a_second_run_with_derived_ids_enqueues_the_same_tasks(self):
        cause = Message(type="order", payload=b"{}")

        def run_handler():
            with caused_by(cause, DerivedIds("billing", None, cause, by_content=False)):
                return [jobs.bill.enqueue("a").id, jobs.ship.delay_on_commit("a")]

        assert run_handler() == run_handler() == [message.id for message in outbox_messages()]

    def test_tasks_get_chain_headers(self):
        with chain_headers({"tenant": "acme"}):
            jobs.bill.enqueue("a")
            jobs.ship.delay_on_commit("a")

        assert [message.headers["tenant"] for message in outbox_messages()] == ["acme", "acme"]

    def test_invalid_calls_store_nothing(self):
        with self.assertRaises(TypeError):
            jobs.bill.enqueue(object())
        with self.assertRaisesRegex(InvalidMessage, "no worker could run"):
            jobs.misnamed.enqueue()
        with self.assertRaisesRegex(Exception, "does not support setting priority"):
            jobs.bill.using(priority=1)
        for call in (jobs.bill.enqueue, jobs.ship.delay_on_commit):
            with transaction.atomic("other"), self.assertRaisesRegex(NoTransaction, "'other'"):
                call("a")

        assert outbox_messages() == []

    def test_only_tasks_of_the_project_are_loaded(self):
        jobs.bill.enqueue("a")
        (message,) = outbox_messages()
        consumer = jobs.bill.get_backend().postroom_consumers()[0]

        for path in ("shop.jobs.plain", "shop.new.job", "shop.__main__.job", "this.s"):
            payload = json.dumps(json.loads(message.payload) | {"task": path}).encode()
            with self.assertRaises(UnknownType):
                deliver(consumer, replace(message, id=path, payload=payload))

        assert jobs.calls == []
        assert "this" not in sys.modules

    def test_deliver_runs_a_task(self):
        jobs.bill.enqueue("a")

        deliver(jobs.bill.get_backend().postroom_consumers()[0], *outbox_messages())

        assert invoices() == ["a1"]

    def test_checks(self):
        def errors():
            return [check.id for check in run_checks() if check.is_serious()]

        assert errors() == []
        for options in ({"database": "x"}, {"DATABASE": "other"}, {"retry": 3}, {"atomic": "no"}):
            with with_options(**options):
                assert errors() == ["postroom.E003"]
        for celery in ("shop.missing:app", "shop.jobs:ship", {"app": "shop.jobs:celery", "x": 1}):
            with override_settings(POSTROOM={"celery": celery}):
                assert errors() == ["postroom.E001"]

    def test_eager_celery_runs_at_the_commit(self):
        jobs.celery.conf.task_always_eager = True
        self.addCleanup(jobs.celery.conf.update, task_always_eager=False)

        with self.captureOnCommitCallbacks(execute=True):
            jobs.ship.delay_on_commit("a")
            assert jobs.calls == []

        assert (jobs.calls, outbox_messages()) == (["a"], [])


class WithDefaults(TransactionTestCase):
    databases = "__all__"

    def test_a_task_that_raises_runs_once(self):
        jobs.calls.clear()
        jobs.bill.enqueue("a", fail=True)

        run()

        assert invoices() == ["a1"]
        assert [entry.state for entry in outbox_entries("default")] == ["dead"]

    def test_the_default_broker_is_not_the_file_of_the_project(self):
        assert str(settings.BASE_DIR) not in get_postroom().settings.broker

    def test_an_unknown_task_still_waits(self):
        jobs.bill.enqueue("a")

        with patch.object(jobs, "bill", None):
            run()

        assert [entry.state for entry in outbox_entries("default")] == ["waiting"]


@with_options()
class Running(TransactionTestCase):
    databases = "__all__"

    def setUp(self):
        jobs.calls.clear()
        self.statuses = []
        for signal in (signals.task_enqueued, signals.task_started, signals.task_finished):
            signal.connect(self.record)
            self.addCleanup(signal.disconnect, self.record)

    def record(self, task_result, **_):
        invoices()  # a receiver can use the database
        self.statuses.append(task_result.status)

    def test_only_committed_tasks_run(self):
        with transaction.atomic():
            jobs.bill.enqueue("a")
            sent = [jobs.ship.delay_on_commit("a")]
            with suppress(KeyError), transaction.atomic():
                jobs.bill.enqueue("rolled back")
                async_to_sync(jobs.bill_async.aenqueue)("rolled back")
                jobs.ship.delay_on_commit("rolled back")
                raise KeyError
        async_to_sync(jobs.bill_async.aenqueue)("b")
        sent.append(jobs.ship.apply_async_on_commit(["b"], using="other"))

        run()

        assert (invoices(), jobs.calls) == (["a1", "b"], [False])
        with jobs.celery.connection() as connection, connection.SimpleQueue("celery") as queue:
            received = [queue.get_nowait().headers["id"] for _ in range(queue.qsize())]
        assert sorted(received) == sorted(sent)

    @tag("soak")
    def test_a_celery_task_that_skips_duplicates_is_sent_once(self):
        locks = {}

        class Once(OutboxTask):
            def apply_async(self, args, kwargs, **options):
                if args[0] not in locks:
                    locks[args[0]] = super().apply_async(args, kwargs, **options)
                return locks[args[0]]

        @jobs.celery.task(base=Once, queue="once", shared=False)
        def rebuild(order):
            pass

        with suppress(KeyError), transaction.atomic():
            rebuild.delay_on_commit("a")
            raise KeyError
        with transaction.atomic():
            jobs.bill.enqueue("a")
            sent = {rebuild.delay_on_commit(order) for order in "aaabb"}

        run()

        with jobs.celery.connection() as connection, connection.SimpleQueue("once") as queue:
            received = [queue.get_nowait().headers["id"] for _ in range(queue.qsize())]
        assert (sorted(received), len(sent), invoices()) == (sorted(sent), 2, ["a1"])

    def test_a_failing_task_becomes_a_dead_letter(self):
        jobs.bill.enqueue("a", fail=True)

        run("tasks.default", until=lambda: "FAILED" in self.statuses)

        assert self.statuses == ["READY", "RUNNING", "READY", "RUNNING", "FAILED"]
        assert invoices() == ["a1", "a2"]
        assert [entry.state for entry in outbox_entries("default")] == ["dead"]

    @with_options(time_limit=0.05, retry=RetryPolicy(max_attempts=1))
    def test_a_time_limit_cancels_an_async_task(self):
        jobs.hang.enqueue()

        run("tasks.default")

        (entry,) = outbox_entries("default")
        assert entry.error.startswith("handler shop.jobs.hang exceeded its time limit of 0.05 s")
        assert self.statuses == ["READY", "RUNNING", "FAILED"]

    @skipUnless(connection.vendor == "postgresql", "only its statements are cancelled")
    @with_options(time_limit=0.5, retry=RetryPolicy(max_attempts=1))
    def test_a_time_limit_cancels_a_statement_in_autocommit(self):
        jobs.slow_statement.enqueue()

        with patch("postroom.consumer.attempts.stopping.request_replacement"):
            run("tasks.default", until=lambda: "FAILED" in self.statuses)

        with connection.cursor() as cursor:
            cursor.execute(
                "select count(*) from pg_stat_activity "
                "where datname = current_database() and wait_event = 'PgSleep'"
            )
            assert cursor.fetchone() == (0,)

    def test_the_thread_of_sync_to_async_belongs_to_its_handler(self):
        async def call():
            track_running_loop()
            async with call_sessions(awaited=True):
                with AwaitCheck() as check:
                    return await sync_to_async(work_of(check).threads.copy)()

        assert len(asyncio.run(call())) == 1

    @tag("soak")
    @with_options(atomic=True)
    def test_atomic_tasks_roll_back(self):
        jobs.bill.enqueue("a", fail=True)
        jobs.bill_async.enqueue("b", fail=True)
        jobs.bill_async.enqueue("c")
        jobs.bill_async.enqueue("c")  # an IntegrityError

        run("tasks.default", until=lambda: self.statuses.count("FAILED") == 3)

        assert (invoices(), self.statuses.count("SUCCESSFUL")) == (["c"], 1)

    @tag("soak")
    @with_options(database="other")
    def test_one_queue_of_another_database_with_retry_after(self):
        with transaction.atomic("other"):
            result = jobs.throttled.enqueue()
            waiting = jobs.bill.enqueue("a")

        run("tasks.mail", until=lambda: "SUCCESSFUL" in self.statuses)

        assert jobs.calls == [(result.id, 1), (result.id, 2), (result.id, 2)]
        assert "FAILED" not in self.statuses
        assert [message.id for message in outbox_messages(using="other")] == [waiting.id]

    @tag("soak")
    @with_options(retry=RetryPolicy(max_attempts=1, backoff=Backoff(initial="2s", maximum="2s")))
    def test_an_unknown_task_waits_for_a_newer_worker(self):
        jobs.bill.enqueue("a")

        with patch.object(jobs, "bill", None):
            run("tasks.default")
        (entry,) = outbox_entries("default")
        run("tasks.default", until=invoices)

        assert (entry.state, entry.attempts) == ("waiting", 0)
        assert invoices() == ["a1"]
