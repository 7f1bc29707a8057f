"""`drain` under `TestCase`; run by Django's test runner."""

import pytest
from django.db import IntegrityError, transaction
from django.test import TestCase, override_settings

from postroom.errors import SettingsError
from postroom.integrations.django import put, task
from postroom.integrations.django.testing import drain, outbox_events, outbox_messages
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
