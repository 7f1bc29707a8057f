"""Rules of the Django app beyond the usual case: two databases, queues, tests and checks.

docs/guides/django.md: "Only writes to the database that `using` names commit together with the
inbox row."
docs/guides/django.md: "The transaction of a `TestCase` does not count as an atomic block, so a
`put` that production would refuse also fails in the test."
docs/guides/django.md: "No `postroom.toml` is read."
docs/guides/django.md: "Django's system checks report invalid settings and tasks."
docs/reference/django.md: "If an app's `tasks` module fails to import, `manage.py postroom` logs the
error and runs the other tasks."
docs/reference/django.md: "`override_settings(POSTROOM=...)` takes precedence over `POSTROOM_*`
variables."
docs/guides/django-tasks.md: "serves only the queue `mail`."
docs/guides/django-tasks.md: "A receiver's error is only logged."
docs/guides/periodic.md: "`timezone` is an IANA name, and is `"UTC"` by default, also in Django."

Expected output:

    in a TestCase: NoTransaction nothing ['2']
    on orders: [] [{}]
    drain: 1 0 1 2
    a failing task is retried: LookupError LookupError ['welcome fails', 'welcome fails']
    deliver: done duplicate ['billed']
    eager, outside a block: ['welcome outside'], after a rollback: []
    overridden: 0:00:03 SettingsError
    the tests pass: True
    marked for rollback: NoTransaction
    ["export in ['orders']", 'hook kept', 'tenant acme'] [['kept'], ['fails', 'kept']]
    puts of handlers: ['kept']
    a block that is left open: [] []
    ['close_year 0:00:00']
    only the queue mail, with its id: True
    ['fetch 1'] [[], ['counted']]
    priority and refresh fail: True True
    discard_deadletter replay_deadletter view_deadletter
    []: False False False
    ['view']: True False False
    ['view', 'replay']: True True False
    ['view', 'discard']: True False True
    grace and batch: 0:00:09 500
    checks of {} fail: False
    checks of {'store': 'memory:'} fail: True
    checks of {'retension': {}} fail: True
    checks of {'databases': ['missing']} fail: True
"""

import asyncio
import io
import os
import unittest
from contextlib import suppress
from importlib import import_module
from pathlib import Path

# A test run treats the variables that are set before these imports as inherited.
os.environ.update(DJANGO_SETTINGS_MODULE="settings", POSTROOM_GRACE="9s")

import django
from django.apps import apps
from django.contrib import admin
from django.contrib.auth import get_user_model
from django.core import checks
from django.core.management import call_command
from django.db import transaction
from django.test import RequestFactory, TestCase, override_settings
from django.test.utils import setup_test_environment, teardown_test_environment
from django_tasks.signals import task_started
from shell import raised, sql

from postroom import Message
from postroom.integrations.django import get_postroom, put
from postroom.integrations.django.testing import (
    deliver,
    drain,
    eager,
    outbox_events,
    outbox_messages,
)

Path("postroom.toml").write_text("[relay]\nbatch = 7")
django.setup()
shop = import_module("shop.tasks")


def taken():
    values = sorted(shop.seen)
    shop.seen.clear()
    return values


def command(line):
    call_command("postroom", *line.split(), stdout=io.StringIO())


def bills():
    return [
        sorted(sql(f"{alias}.db", "delete from bills returning id"))
        for alias in ["default", "orders"]
    ]


def place(key, **options):
    return put({}, type="shop.order-placed", key=key, **options)


class InATestCase(TestCase):
    databases = frozenset(["default", "orders"])

    def test_a_put_needs_a_block(self):
        print("in a TestCase:", raised(place, "1"), end=" ")
        with override_settings(POSTROOM_ALLOW_TEST_TRANSACTION=True):
            print(raised(place, "2"), [one.key for one in outbox_messages()])

    @override_settings(POSTROOM={"grace": "3s"})
    def test_settings(self):
        print("overridden:", get_postroom().settings.grace, raised(get_postroom, "orders"))

    def test_drain(self):
        shop.welcome.using(delay="1h").defer("later")
        shop.export.defer()
        print("on orders:", outbox_events(shop.export), outbox_events(shop.export, using="orders"))
        print("drain:", drain(), drain(), drain(scheduled=True), len(taken()))
        shop.welcome.defer("fails")
        print("a failing task is retried:", raised(drain), raised(drain), taken())

    def test_duplicates(self):
        order = Message(type="shop.order-placed", key="3", payload=b"{}")
        print(
            "deliver:",
            *deliver(shop.billing, order, order),
            [one.type for one in outbox_messages()],
        )
        taken()

    def test_eager(self):
        with eager():
            shop.welcome.defer("outside")
            print("eager, outside a block:", taken(), end=", ")
            with suppress(LookupError), transaction.atomic():
                with transaction.atomic():
                    shop.welcome.defer("rolled back")
                raise LookupError
            print("after a rollback:", taken())


def handlers():
    with transaction.atomic():
        place("kept", headers={"tenant": "acme"})
        place("fails")
        with suppress(LookupError), transaction.atomic():
            with transaction.atomic():
                place("nested")
            raise LookupError
    with transaction.atomic():
        transaction.set_rollback(True)
        print("marked for rollback:", raised(place, "marked"))
    shop.export.defer()
    command("run --until-empty")
    print(taken(), bills())
    billed = sql("default.db", "select key from postroom_outbox where type = 'billed'")
    print("puts of handlers:", billed)
    order = Message(type="shop.order-placed", key="open", payload=b"{}")
    with transaction.atomic():
        put(order)
    command("run billing --until-empty")
    print("a block that is left open:", taken(), bills()[0])
    command("trigger close_year --outbox default")
    command("run --until-empty")
    print(taken())


def django_tasks():
    def receiver(**_):
        raise OSError

    task_started.connect(receiver)
    result = shop.send_mail.enqueue()
    asyncio.run(shop.fetch.aenqueue(1))
    for name in ["counted", "uncounted"]:
        shop.count_stock.enqueue(name)
    command("run tasks.mail --until-empty")
    print("only the queue mail, with its id:", taken() == [result.id])
    command("run --until-empty")
    print(taken(), bills())
    unsupported = [lambda: shop.fetch.using(priority=1).enqueue(2), result.refresh]
    print("priority and refresh fail:", *(raised(one) != "nothing" for one in unsupported))


def admin_permissions():
    permissions = apps.get_model("auth", "Permission").objects.filter(
        content_type__app_label="postroom"
    )
    print(*sorted(permission.codename for permission in permissions))
    dead_letters = admin.site.get_model_admin(apps.get_model("postroom", "DeadLetter"))
    for names in [[], ["view"], ["view", "replay"], ["view", "discard"]]:
        request = RequestFactory().get("/")
        request.user = get_user_model().objects.create(username=f"user{names}", is_staff=True)
        request.user.user_permissions.set(
            permissions.filter(codename__in=[f"{name}_deadletter" for name in names])
        )
        offered = " ".join(dead_letters.get_actions(request))
        print(
            f"{names}:",
            dead_letters.has_view_permission(request),
            "replay" in offered,
            "discard" in offered,
        )


def settings():
    print("grace and batch:", get_postroom().settings.grace, get_postroom().settings.relay.batch)
    for invalid in [{}, {"store": "memory:"}, {"retension": {}}, {"databases": ["missing"]}]:
        with override_settings(POSTROOM=invalid, TASKS={}):
            problems = [one for one in checks.run_checks() if one.is_serious()]
        print(f"checks of {invalid} fail:", any(one.id.startswith("postroom") for one in problems))


for database in ["default", "orders"]:
    sql(f"{database}.db", "create table bills (id)")
    call_command("migrate", database=database, verbosity=0)
tests = unittest.defaultTestLoader.loadTestsFromTestCase(InATestCase)
setup_test_environment()
print("the tests pass:", unittest.TextTestRunner().run(tests).wasSuccessful())
teardown_test_environment()
for part in [handlers, django_tasks, admin_permissions, settings]:
    part()
