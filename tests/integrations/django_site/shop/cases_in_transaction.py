"""Puts and handlers under `TestCase`; run by Django's test runner."""

from contextlib import suppress
from datetime import UTC, datetime, timedelta

import pytest
from django.conf import settings
from django.db import IntegrityError, connection, transaction
from django.test import TestCase, override_settings

from postroom import Inbox
from postroom.codecs import encode
from postroom.connections.failures.redaction import error_text
from postroom.consumer import Result
from postroom.errors import NoTransaction, SettingsError
from postroom.integrations.django import DjangoConsumer, get_postroom, put
from postroom.integrations.django.testing import deliver, outbox_events, outbox_messages
from shop.billing import Billed, Placed, billing
from shop.models import Invoice


def placed(using=None):
    return [event.order for event in outbox_events(Placed, using=using)]


def invoices():
    return sorted(Invoice.objects.values_list("order", flat=True))


class PutTests(TestCase):
    databases = "__all__"

    def test_put_stores_text_and_options_unchanged(self):
        text = "100% %s %(id)s :id ' \" \\ é"
        later = datetime(2100, 1, 1, tzinfo=UTC)

        with transaction.atomic():
            written = put(Placed(text), headers={"note": text})
            written += put(Placed(text), Billed(text), deliver_at=later)

        assert outbox_messages() == list(written)

    def test_put_is_refused_in_the_transaction_of_the_test_alone(self):
        with pytest.raises(NoTransaction, match=r"TestCase.*POSTROOM_ALLOW_TEST_TRANSACTION"):
            put(Placed("1"))

    @override_settings(POSTROOM_ALLOW_TEST_TRANSACTION=True)
    def test_a_setting_allows_the_transaction_of_the_test(self):
        assert list(put(Placed("1"))) == outbox_messages()

    def test_put_names_the_database_whose_block_is_open(self):
        with transaction.atomic(using="other"), pytest.raises(NoTransaction, match="using='other'"):
            put(Placed("1"))

    def test_savepoint_rolls_back_only_its_own_puts(self):
        with transaction.atomic():
            put(Placed("1"))
            with suppress(ZeroDivisionError), transaction.atomic():
                put(Placed("2"), Placed("3"))
                raise ZeroDivisionError
            put(Placed("4"))

        assert placed() == ["1", "4"]

    def test_a_unique_put_is_written_once_after_a_rollback(self):
        with transaction.atomic():
            with suppress(ZeroDivisionError), transaction.atomic():
                put(Placed("1"), unique="a")
                raise ZeroDivisionError
            results = [len(put(Placed(order), unique="a")) for order in "23"]
            put(Placed("4"))

        assert (results, placed()) == ([1, 0], ["2", "4"])

    def test_put_is_refused_in_a_broken_transaction(self):
        with transaction.atomic():
            Invoice.objects.create(order="1")
            with suppress(IntegrityError):
                Invoice.objects.create(order="1")

            with pytest.raises(NoTransaction, match="will be rolled back"):
                put(Placed("1"))

    def test_using_selects_the_database_and_its_transaction(self):
        with transaction.atomic(), pytest.raises(NoTransaction, match="using='other'"):
            put(Placed("1"), using="other")
        with transaction.atomic(using="other"):
            put(Placed("2"), using="other")

        assert (placed(), placed("other")) == ([], ["2"])

    def test_database_without_an_outbox_is_refused(self):
        with (
            override_settings(POSTROOM={}),
            transaction.atomic(using="other"),
            pytest.raises(SettingsError, match="migrate --database other"),
        ):
            put(Placed("1"), using="other")

    def test_sync_outbox_takes_the_connection_proxy(self):
        outbox = get_postroom().sync_outbox
        later = datetime.now(UTC) + timedelta(days=1)

        with transaction.atomic():
            first, second = outbox.put(connection, Placed("1"), Placed("2"), deliver_at=later)
            assert outbox.cancel(connection, first.id) == 1
            assert outbox.move(connection, second.id, deliver_at=later + timedelta(days=1)) == 1

        assert placed() == ["2"]

    def test_inbox_once_forgets_a_block_that_failed(self):
        inbox, firsts = Inbox(get_postroom().store, "webhooks"), []

        with transaction.atomic():
            with pytest.raises(NoTransaction), inbox.once(connection, "1"):
                transaction.set_rollback(True)
            for _ in range(2):
                with inbox.once(connection, "1") as first:
                    firsts.append(first)

        assert firsts == [True, False]

    def test_atomic_request_commits_or_rolls_back_its_put(self):
        self.client.get("/place")
        with pytest.raises(ZeroDivisionError), self.assertLogs("django.request"):
            self.client.get("/place?fail")

        assert placed() == ["sync"]

    def test_async_view_puts_through_sync_to_async(self):
        self.client.get("/place-async")
        with pytest.raises(NoTransaction, match="sync_to_async"), self.assertLogs("django.request"):
            self.client.get("/place-async?direct")

        assert placed() == ["async"]


class HandlerTests(TestCase):
    def test_handler_takes_effect_once_and_its_put_names_the_cause(self):
        message = encode(Placed("1"))

        results = deliver(billing, message, message)

        assert results == [Result.DONE, Result.DUPLICATE]
        assert invoices() == ["1"]
        assert [one.headers["causation-id"] for one in outbox_messages()] == [message.id]

    def test_local_consumer_handles_what_a_put_has_stored_for_it(self):
        for order, publish in (("1", False), ("2", True)):
            route = {
                "name": "local",
                "types": ["shop.placed"],
                "consumers": ["billing"],
                "publish": publish,
            }
            with override_settings(POSTROOM={**settings.POSTROOM, "routes": [route]}):
                with transaction.atomic():
                    (message,) = put(Placed(order))

                assert deliver(billing, message, message) == [Result.DONE, Result.DUPLICATE]
        assert invoices() == ["1", "2"]

    def test_handler_sees_test_data_and_its_error_is_raised(self):
        Invoice.objects.create(order="secret")

        with pytest.raises(IntegrityError) as caught:
            deliver(billing, Placed("secret"))

        assert "secret" not in error_text(caught.value)
        assert outbox_events(Billed) == []

    def test_commit_hooks_of_a_handler_can_be_captured(self):
        consumer, called = DjangoConsumer("hooks"), []
        consumer.on(Placed)(lambda event, _: transaction.on_commit(lambda: called.append(event)))

        with self.captureOnCommitCallbacks(execute=True) as hooks:
            deliver(consumer, Placed("1"))

        assert (len(hooks), called) == (1, [Placed("1")])
