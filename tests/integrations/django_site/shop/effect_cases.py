"""Planted dual writes and repeated effects, in both kinds of test case."""

import linecache
import re
from contextlib import contextmanager
from uuid import uuid4

from celery import Celery
from django.core import mail
from django.db import transaction
from django.db.models import F
from django.http import HttpResponse
from django.test import TestCase, TransactionTestCase, override_settings
from django.urls import path

from postroom.integrations.django import DjangoConsumer
from postroom.integrations.django.celery import OutboxTask
from postroom.integrations.django.testing import check_handler
from postroom.testing.dual_writes import DualWriteDetector
from shop.billing import Placed, billing
from shop.models import Invoice

# ruff: noqa: PT027
MAIL = ("Thanks", "", "shop@example.com", ["ann@example.com"])
celery = Celery(broker="memory://", task_cls="celery.contrib.django.task:DjangoTask")
celery.conf.task_always_eager = True


@celery.task(name="thank")
def thank():
    mail.send_mail(*MAIL)


@celery.task(base=OutboxTask)
def ship():
    mail.send_mail(*MAIL)


def view(request):
    if request.method == "POST":
        Invoice.objects.create(order="1")
    mail.send_mail(*MAIL)
    return HttpResponse()


urlpatterns = [path("", view)]


class Cases:
    databases = "__all__"

    @contextmanager
    def finds(self, *patterns):
        with self.assertRaises(AssertionError) as caught:
            yield
        findings = re.findall(r"^(\S+):(\d+): (.*)", str(caught.exception), re.MULTILINE)
        assert len(findings) == len(patterns), caught.exception
        for (file, line, text), pattern in zip(findings, patterns, strict=True):
            assert re.search(pattern, f"{linecache.getline(file, int(line)).strip()} {text}"), text

    @override_settings(ROOT_URLCONF=__name__)
    def test_an_atomic_request_counts_if_it_writes(self):
        with DualWriteDetector():
            self.client.get("/")
        with self.finds("send_mail.*e-mail to ann.* inside a transaction"), DualWriteDetector():
            self.client.post("/")
        assert len(mail.outbox) == 2

    def test_calls_in_a_block(self):
        with self.finds("thank.delay.*task thank", "send_mass_mail"), DualWriteDetector():
            with transaction.atomic(using="other"):
                thank.delay()
                mail.send_mass_mail([MAIL])
                Invoice.objects.using("other").get_or_create(order="1")
            Invoice.objects.create(order="1")
            mail.send_mail(*MAIL)

    def test_hooks(self):
        with (
            self.finds("delay_on_commit.*from on_commit", "lambda.*e-mail.*from on_commit"),
            DualWriteDetector(),
            TestCase.captureOnCommitCallbacks(execute=True),
            transaction.atomic(),
        ):
            thank.delay_on_commit()
            transaction.on_commit(lambda: mail.send_mail(*MAIL))
        assert len(mail.outbox) == 2

    def test_outbox_task_is_no_dual_write(self):
        for eager in (False, True):
            celery.conf.task_always_eager = eager
            with (
                DualWriteDetector(),
                TestCase.captureOnCommitCallbacks(execute=True),
                transaction.atomic(),
            ):
                Invoice.objects.create(order=str(eager))
                ship.delay_on_commit()
        assert len(mail.outbox) == 1

    def test_a_correct_handler(self):
        with DualWriteDetector():
            check_handler(billing, Placed("1"), effects=Invoice.objects.count)
        assert Invoice.objects.count() == 1

    def test_a_handler_with_effects_outside_its_transaction(self):
        @(consumer := DjangoConsumer("wrong")).on(Placed)
        def handle(_event):
            Invoice.objects.create(order="1")
            Invoice.objects.using("other").create(order=uuid4().hex)
            mail.send_mail(*MAIL)
            thank.delay()
            thank.delay_on_commit()

        with self.finds("send_mail", r"delay\(.*retry"):
            check_handler(consumer, Placed("1"))
        assert Invoice.objects.using("other").count() == 1, "a failed attempt rolls it back too"

    def test_a_handler_without_a_transaction(self):
        Invoice.objects.create(order="2")

        @(consumer := DjangoConsumer("calls")).on(Placed, transaction=False)
        def handle(_event):
            Invoice.objects.update_or_create(order="1", defaults={"order": "1"})
            Invoice.objects.filter(order="2").update(id=F("id") + 10)

        with self.finds(r"F\(.*UPDATE shop_invoice repeats on a retry"):
            check_handler(consumer, Placed("1"))


class Committing(Cases, TransactionTestCase):
    pass


class InTransaction(Cases, TestCase):
    def test_hooks_that_never_run(self):
        with self.finds("delay_on_commit.*from on_commit"), DualWriteDetector():
            thank.delay_on_commit()
        with self.assertWarnsRegex(UserWarning, r"cases.py:\d+.*not checked"), DualWriteDetector():
            transaction.on_commit(lambda: mail.send_mail(*MAIL))
            transaction.get_connection().run_on_commit.clear()  # as an earlier teardown does
