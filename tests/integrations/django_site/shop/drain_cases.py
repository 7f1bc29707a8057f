"""`drain` under `TestCase`; run by Django's test runner."""

import warnings
from datetime import UTC, datetime, timedelta

import pytest
from django.db import IntegrityError, transaction
from django.test import TestCase, override_settings

from postroom.errors import SettingsError
from postroom.integrations.django import DjangoConsumer, put, task
from postroom.integrations.django.testing import (
    assert_declared,
    drain,
    eager,
    outbox_events,
    outbox_messages,
)
from shop.billing import Billed, Placed, billing
from shop.models import Invoice

ROUTES = [{"name": "local", "types": ["shop.placed"], "consumers": ["billing"]}, {}]


@task
def bill(order: str):
    Invoice.objects.create(order=order)
    copy_invoice.defer(order)


@task(transaction=False)
def copy_invoice(order: str):
    Invoice.objects.create(order=f"copy of {Invoice.objects.get(order=order).order}")


mail = DjangoConsumer("mail", mode="store-first", on_dead="park")
search = DjangoConsumer("search")


@mail.on(Billed)
def send_invoice(event):
    Invoice.objects.create(order=f"mail of {event.order}")


@search.on(Placed, inbox=False)
def index(event):
    Invoice.objects.get_or_create(order=f"index of {event.order}")


def place(order, **options):
    with transaction.atomic():
        put(Placed(order), **options)


def invoices():
    return sorted(Invoice.objects.values_list("order", flat=True))


class DrainTests(TestCase):
    def setUp(self):
        assert (invoices(), outbox_messages()) == ([], [])

    def test_tasks_and_those_that_they_defer(self):
        bill.defer("1")
        bill.using(delay="1h").defer("2")

        assert (drain(), drain(), invoices()) == (2, 0, ["1", "copy of 1"])
        assert (drain(scheduled=True), outbox_messages()) == (2, [])

    def test_a_task_sees_test_data_and_a_failure_is_retried(self):
        existing = Invoice.objects.create(order="1")
        bill.defer("1")

        with pytest.raises(IntegrityError):
            drain()
        existing.delete()

        assert drain() == 2

    @override_settings(POSTROOM={"routes": ROUTES})
    def test_stored_messages_of_the_given_consumers(self):
        with transaction.atomic():
            put(Placed("1"))

        assert (drain(), drain(billing)) == (0, 1)
        assert (invoices(), outbox_events(Billed)) == (["1"], [Billed("1")])
        with pytest.raises(SettingsError, match="only DjangoConsumers"):
            drain("billing")


class PublishedTests(TestCase):
    def test_a_chain_of_consumers_runs_once(self):
        place("1")

        assert drain(billing, mail, published=True) == 2
        assert drain(billing, mail, published=True) == 0
        assert invoices() == ["1", "mail of 1"]

    def test_a_message_stays_for_other_consumers_and_for_assertions(self):
        place("1")

        assert (drain(billing, published=True), drain(search, published=True)) == (1, 1)
        assert (invoices(), outbox_events(Placed)) == (["1", "index of 1"], [Placed("1")])

    def test_another_topic_and_a_later_time_are_left_out(self):
        place("1", topic="elsewhere")
        place("2", deliver_at=datetime.now(UTC) + timedelta(hours=1))

        assert drain(billing, published=True) == 0
        assert (drain(billing, published=True, scheduled=True), invoices()) == (1, ["2"])

    def test_a_failure_is_raised_and_retried(self):
        existing = Invoice.objects.create(order="1")
        place("1")

        with pytest.raises(IntegrityError):
            drain(billing, published=True)
        existing.delete()

        assert (drain(billing, published=True), invoices()) == (1, ["1"])
        assert drain(billing, published=True, scheduled=True) == 0

    @override_settings(POSTROOM={"routes": [{**ROUTES[0], "publish": True}, {}]})
    def test_a_message_that_is_stored_and_published_runs_once_for_each(self):
        place("1")

        assert drain(billing, search, published=True) == 2
        assert invoices() == ["1", "index of 1"]

    def test_eager_runs_each_message_once(self):
        with eager(billing, search, published=True):
            place("1")
            place("2")

        assert invoices() == ["1", "2", "index of 1", "index of 2"]

    def test_without_the_option_nothing_runs_and_a_warning_names_it(self):
        place("1")

        with pytest.warns(RuntimeWarning, match="billing .* published=True") as warned:
            count = drain(billing)

        assert (count, invoices(), outbox_events(Placed)) == (0, [], [Placed("1")])
        assert warned[0].filename == __file__

    @override_settings(POSTROOM={"routes": ROUTES})
    def test_no_warning_if_no_published_message_waits_for_the_consumers(self):
        place("1")

        with warnings.catch_warnings(action="error"):
            assert drain(billing, search) == 1


class DeclarationTests(TestCase):
    @override_settings(POSTROOM={"sends": ["shop.billing:Placed"]})
    def test_sends_must_have_each_published_type(self):
        place("1")
        bill.defer("1")
        assert_declared()

        with transaction.atomic():
            put(Billed("1"))

        with pytest.raises(AssertionError, match="billed was put, but is not declared"):
            assert_declared()
