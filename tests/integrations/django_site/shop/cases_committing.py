"""Commits, real consumers and commands under `TransactionTestCase`; run by Django's test runner."""

import asyncio
import json
import os
import threading
from contextlib import suppress
from datetime import timedelta
from io import StringIO
from unittest import skipUnless

import pytest
from django.conf import settings
from django.core.management import CommandError, call_command
from django.db import IntegrityError, OperationalError, connection, connections, transaction
from django.test import TransactionTestCase, override_settings

from postroom import events
from postroom.codecs import encode
from postroom.connections.failures.outages import conflict
from postroom.consumer import Result
from postroom.errors import HandlerTimeout, NoTransaction
from postroom.integrations.django import DjangoConsumer, put
from postroom.integrations.django.tables import upgrade_tables
from postroom.testing.delivering import deliver
from shop.billing import Placed, bill
from shop.cases_in_transaction import invoices, placed
from shop.models import Invoice

on_server = skipUnless(connection.vendor != "sqlite", "needs a server")
on_mysql = skipUnless(connection.vendor == "mysql", "needs MySQL")


def command(*words):
    output = StringIO()
    databases = settings.POSTROOM["databases"]
    options = databases["default"] if isinstance(databases, dict) else {}
    own = {"databases": {"default": options}, "broker": "sqlite:///commands-broker.db"}
    with override_settings(POSTROOM=own):
        call_command("postroom", *words, "--json", stdout=output, stderr=StringIO())
    return json.loads(output.getvalue())


def consume(handler, *messages, **options):
    """Handle the messages in a consumer's own threads; return the results and the errors."""
    seen = []
    consumer = DjangoConsumer("test", observers=[seen.append], **options)
    consumer.on(Placed)(handler)
    results = asyncio.run(deliver(consumer, *messages))
    return results, [one.exception for one in seen if isinstance(one, events.HandlerFailed)]


def terminate_own_backend():
    other = connection.copy()
    with other.cursor() as cursor:
        if connection.vendor == "mysql":
            cursor.execute("kill %s", [connection.connection.thread_id()])
        else:
            pid = connection.connection.info.backend_pid
            cursor.execute("select pg_terminate_backend(%s, 60000)", [pid])
    other.close()


class PutTests(TransactionTestCase):
    databases = "__all__"

    def test_put_as_first_statement_commits_and_rolls_back_with_the_block(self):
        connection.close()
        with suppress(ZeroDivisionError), transaction.atomic():
            put(Placed("1"), Placed("2"))
            raise ZeroDivisionError
        with transaction.atomic():
            put(Placed("3"))

        assert placed() == ["3"]

    @override_settings(POSTROOM_ALLOW_TEST_TRANSACTION=True)  # it concerns only TestCase
    def test_put_is_refused_outside_an_atomic_block(self):
        with pytest.raises(NoTransaction, match=r"with transaction.atomic\(\):"):
            put(Placed("1"))

        assert placed() == []

    def test_put_is_not_committed_alone_after_a_raw_commit(self):
        with suppress(NoTransaction), transaction.atomic():
            Invoice.objects.create(order="1")
            connection.cursor().execute("commit")
            put(Placed("1"))
            transaction.set_rollback(True)

        assert placed() == []

    @on_mysql
    def test_put_is_refused_after_a_swallowed_deadlock(self):
        first, second = (Invoice.objects.create(order=name).pk for name in "ab")
        lock = "select 1 from shop_invoice where id = %s for update"
        locked = threading.Event()

        def rival():
            with transaction.atomic(), connection.cursor() as cursor:
                # InnoDB rolls back the smaller transaction.
                Invoice.objects.bulk_create(Invoice(order=str(n)) for n in range(200))
                cursor.execute(lock, [second])
                locked.set()
                cursor.execute(lock, [first])
            connection.close()

        thread = threading.Thread(target=rival)
        with transaction.atomic():
            connection.cursor().execute(lock, [first])
            thread.start()
            locked.wait(60)
            with pytest.raises(OperationalError) as caught, connection.cursor() as cursor:
                cursor.execute(lock, [second])
            for _ in range(2):
                with pytest.raises(NoTransaction, match="rolled back"):
                    put(Placed("1"))
        thread.join(60)

        assert (conflict(caught.value), placed()) == (True, [])

    @on_mysql
    def test_migrating_is_refused_in_an_atomic_block(self):
        with transaction.atomic(), pytest.raises(transaction.TransactionManagementError):
            upgrade_tables("default", 4)

    def test_flush_empties_only_the_given_database(self):
        for alias in ("default", "other"):
            with transaction.atomic(using=alias):
                put(Placed(alias), using=alias)

        call_command("flush", interactive=False, verbosity=0, database="other")

        assert (placed(), placed("other")) == (["default"], [])

    def test_forked_workers_put_on_their_own_connections(self):
        if getattr(connection, "pool", None):
            self.skipTest("Django's pool cannot be used after a fork")
        with transaction.atomic():
            put(Placed("parent"))
        connections.close_all()

        for name in ("first", "second"):
            if (child := os.fork()) == 0:
                try:
                    with transaction.atomic():
                        put(Placed(name))
                finally:
                    os._exit(0)
            os.waitpid(child, 0)

        assert placed() == ["parent", "first", "second"]


class HandlerTests(TransactionTestCase):
    def test_swallowed_error_is_a_failure_and_not_a_silent_rollback(self):
        def handler(event, context):
            bill(event, context)
            with suppress(IntegrityError):
                bill(event, context)

        message = encode(Placed("1"))
        results, errors = consume(handler, message, mode="broker")

        assert (results, type(errors[0]), invoices()) == ([Result.FAILED], NoTransaction, [])
        assert consume(bill, message) == ([Result.DONE], [])

    def test_failing_commit_hook_is_logged_and_the_message_is_done(self):
        def handler(event, context):
            bill(event, context)
            transaction.on_commit(lambda: Invoice.objects.create(order="hook"))
            transaction.on_commit(lambda: 1 / 0)

        with self.assertLogs("postroom.consumer", "ERROR"):
            assert consume(handler, Placed("1")) == ([Result.DONE], [])

        assert invoices() == ["1", "hook"]

    def test_timeout_interrupts_a_query(self):
        def handler(event, context):
            bill(event, context)
            if event.order == "slow" and connection.vendor == "mysql":
                connection.cursor().execute("do sleep(3600)")
            elif event.order == "slow":
                connection.cursor().execute(
                    "with recursive n(i) as (select 1 union all select i from n) "
                    "select count(*) from n"
                )

        results, errors = consume(
            handler, Placed("slow"), Placed("next"), timeout=timedelta(seconds=0.5)
        )

        assert (results, type(errors[0])) == ([Result.STORED, Result.DONE], HandlerTimeout)
        assert invoices() == ["next"]

    def test_abandoned_handler_blocks_nobody_and_writes_nothing(self):
        resume, threads = threading.Event(), []

        def handler(event, context):
            bill(event, context)
            if event.order == "stuck":
                threads.append(threading.current_thread())
                resume.wait(60)
                Invoice.objects.create(order="late")

        results, _ = consume(
            handler, Placed("stuck"), Placed("next"), timeout=timedelta(seconds=0.5)
        )
        resume.set()
        threads[0].join(60)

        assert (results, invoices()) == ([Result.STORED, Result.DONE], ["next"])

    @override_settings(DEBUG=True)
    def test_query_log_does_not_grow_and_threads_close_their_connections(self):
        sizes, used = [], []

        def handler(event, context):
            bill(event, context)
            sizes.append(len(connection.queries))
            used.append(context.connection)

        consume(handler, *(Placed(str(number)) for number in range(4)))

        assert sizes[1:] == [sizes[1]] * 3
        assert sizes[1] > 0
        assert [one.connection for one in used] == [None] * 4

    @on_server
    def test_lost_connection_is_no_attempt_and_the_thread_reconnects(self):
        def handler(event, context):
            if event.order == "during":
                terminate_own_backend()
            bill(event, context)
            if event.order == "before":
                transaction.on_commit(terminate_own_backend)

        if connection.vendor == "postgresql":
            self.addCleanup(connection.close_pool)  # it may keep a terminated connection
        self.addCleanup(connection.close)
        orders = ("during", "before", "stale", "after")
        results, errors = consume(handler, *map(Placed, orders))

        assert (results[0], results[-1], errors) == (Result.RETURNED, Result.DONE, [])
        assert set(invoices()) - {"stale"} == {"before", "after"}


class CommandTests(TransactionTestCase):
    def test_relay_and_consumer_use_the_test_database(self):
        orders = sorted(str(number) for number in range(20))
        with transaction.atomic():
            put(*map(Placed, orders))

        relayed = command("relay", "--until-empty")
        consumed = command("consume", "shop.billing:billing", "--until-empty")

        assert (relayed["sent"], consumed["handled"], consumed["failed"]) == (20, 20, 0)
        assert invoices() == orders

    def test_exit_code_becomes_a_command_error(self):
        with pytest.raises(CommandError) as caught:
            command("show", "no-such-id")

        assert caught.value.returncode == 4
