"""A Django project with a local route, tasks, `django.tasks`, Celery and the test helpers.

docs/guides/django.md: "`defer` takes no session. It joins the open `transaction.atomic()`, and
outside an atomic block it commits at once."
docs/guides/django.md: "If a nested block fails, the puts inside it are rolled back."
docs/guides/django.md: "An error in a hook is logged and skips the later hooks; the message stays
handled."
docs/guides/django.md: "A handler fails if it leaves the block marked for rollback"
docs/guides/django-tasks.md: "For a backend other than `default`, the consumer is called
`tasks-ALIAS.QUEUE`."
docs/guides/django-tasks.md: "The status after an error is `READY` if a retry follows, and otherwise
`FAILED`."
docs/guides/celery.md: "`delay` and `apply_async` still publish directly."
docs/reference/django.md: "An exit code other than 0 then raises `CommandError` with that
`returncode`."
docs/reference/django.md: "`migrate postroom zero` drops the tables, including the inbox, but
refuses while a message is unsent or dead."

Expected output:

    before migrate: 3
    retention: 3 9
    savepoint_commits: SettingsError
    outside a block: NoTransaction
    a block on another database: NoTransaction
    [OrderPlaced(order_id='hooks'), OrderPlaced(order_id='marked')] [{'name': 'ada'}]
    enqueue there: NoTransaction
    delay_on_commit there: NoTransaction
    rows of orders: ['inbox:billing'], cancelled: 1
    before the commit: ['enqueued']
    inbox:billing inbox:celery inbox:tasks inbox:tasks-atomic.default inbox:tasks.mail
    Celery has: [['direct']]
    count, atomic=True
    export, atomic=False
    first hook
    mail fails, attempt 1, atomic=False
    mail fails, attempt 2, atomic=False
    welcome ada, atomic=True
    welcomed ada
    signals: ['enqueued', 'READY', 'FAILED']
    Celery has: [(['1'], True)]
    bills: ['hooks']
    dead: ['-', 'marked']
    drain(): 1 ['welcome bob, atomic=True', 'welcomed bob']
    drain(billing): 1 []
    deliver: done
    a failing handler: LookupError
    eager, in the block: []
    after it: ['welcome eve, atomic=True', 'welcomed eve']
    bills: ['delivered', 'drained', 'hooks']
    exit codes: 1 4
    migrate zero is refused: True
    after flush: []
"""

import io
import json
import os
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from importlib import import_module

import django
from django.core.management import CommandError, call_command
from django.db import transaction
from django_tasks.signals import task_enqueued, task_finished
from shell import raised, sql, until

from postroom.integrations.django import DjangoConsumer, get_postroom, put
from postroom.integrations.django.testing import deliver, drain, eager, outbox_events

os.environ |= {"DJANGO_SETTINGS_MODULE": "settings", "POSTROOM_RETENTION__INBOX": "9d"}
django.setup()
shop = import_module("shop.tasks")
OrderPlaced = shop.OrderPlaced


def taken():
    values = sorted(shop.seen)
    shop.seen.clear()
    return values


def command(*words):
    output = io.StringIO()
    try:
        call_command("postroom", *words, "--json", stdout=output)
    except CommandError as error:
        return error.returncode
    return json.loads(output.getvalue())


def routes(alias="default"):
    return sorted(sql(f"{alias}.db", "select route from postroom_outbox"))


def puts():
    print("outside a block:", raised(put, OrderPlaced("0")))
    with transaction.atomic():
        print("a block on another database:", raised(put, OrderPlaced("0"), using="orders"))
        put(OrderPlaced("hooks"), OrderPlaced("marked"))
        with suppress(LookupError), transaction.atomic():
            put(OrderPlaced("nested"))
            shop.welcome.defer("nested")
            shop.send_mail.enqueue("nested")
            shop.ship.delay_on_commit("nested")
            raise LookupError
    shop.welcome.defer("ada")
    shop.export.defer()
    print(outbox_events(OrderPlaced), outbox_events(shop.welcome))
    with transaction.atomic(using="orders"):
        print("enqueue there:", raised(shop.send_mail.enqueue, "ada"))
        print("delay_on_commit there:", raised(shop.ship.delay_on_commit, "1"))
        (reminder,) = put(
            OrderPlaced("later"), using="orders", deliver_at=datetime.now(UTC) + timedelta(hours=1)
        )
    print("rows of orders:", routes("orders"), end=", cancelled: ")
    with transaction.atomic(using="orders"):
        print(get_postroom("orders").cancel(django.db.connections["orders"], reminder.id))


def published():
    with shop.celery.connection() as link, link.SimpleQueue("celery", no_ack=True) as queue:
        return [queue.get() for _ in range(queue.qsize())]


def worker():
    statuses = []

    def on_signal(signal, task_result, **_):
        if task_result.args == ["fails"]:
            statuses.append("enqueued" if signal is task_enqueued else str(task_result.status))

    task_enqueued.connect(on_signal)
    task_finished.connect(on_signal)
    with transaction.atomic():
        shop.send_mail.enqueue("fails")
        print("before the commit:", statuses)
        task_id = shop.ship.delay_on_commit("1")
        shop.ship.delay("direct")
    shop.count_stock.enqueue()
    shop.send_mail.using(run_after=datetime.now(UTC) + timedelta(hours=1)).enqueue("later")
    print(*dict.fromkeys(routes()))
    print("Celery has:", [one.payload[0] for one in published()])
    # A retry that is not yet due does not keep the worker running.
    until(lambda: command("run", "--until-empty") and len(statuses) == 3)
    print(*taken(), sep="\n")
    print("signals:", statuses)
    print("Celery has:", [(one.payload[0], one.headers["id"] == task_id) for one in published()])
    print("bills:", sql("default.db", "select id from bills"))
    print("dead:", sorted(letter["key"] or "-" for letter in command("dead", "list")["messages"]))


def helpers():
    command("dead", "discard", "--from", "tasks.mail", "--yes")
    command("dead", "discard", "--from", "billing", "--yes")
    shop.welcome.defer("bob")
    with transaction.atomic():
        put(OrderPlaced("drained"))
    print("drain():", drain(), taken())
    print("drain(billing):", drain(shop.billing), outbox_events(shop.welcome))
    print("deliver:", *deliver(shop.billing, OrderPlaced("delivered")))
    print("a failing handler:", raised(deliver, shop.billing, OrderPlaced("fails")))
    with eager():
        with transaction.atomic():
            shop.welcome.defer("eve")
            print("eager, in the block:", taken())
        print("after it:", taken())
    print("bills:", sorted(sql("default.db", "select id from bills")))


sql("default.db", "create table bills (id primary key)")
print("before migrate:", command("status", "--outbox", "default"))
for database in ["default", "orders"]:
    call_command("migrate", database=database, verbosity=0)
retention = get_postroom().settings.retention
print("retention:", retention.sent.days, retention.inbox.days)
print("savepoint_commits:", raised(DjangoConsumer, "legacy", savepoint_commits=True))
puts()
worker()
helpers()
print("exit codes:", command("status", "--check"), command("show", "unknown"))
refusal = raised(call_command, "migrate", "postroom", "zero", verbosity=0)
print("migrate zero is refused:", refusal != "nothing")
call_command("flush", interactive=False, verbosity=0)
print("after flush:", routes())
