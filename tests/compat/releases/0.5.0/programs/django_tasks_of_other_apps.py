"""A web process defers correctly, although it has imported only the module of its task.

Another app declares the consumer `tasks`. The second release moves `report` within its window, and
adds a second `cleanup`, whose call the first release's worker must leave alone.

docs/guides/django.md: "`DjangoConsumer("tasks", broker=None, ...)` in any `tasks` module sets the
options of all other tasks."
docs/guides/tasks.md: "they are called `billing.tasks.cleanup` and `mail.tasks.cleanup`, and each
runs its own calls."
docs/guides/unique.md: "Until the window ends, another put of that type and value writes nothing"

Expected output:

    first report: 1 call
    moved report: 0 calls
    old worker:
    report
    calls of mail.tasks.cleanup: ['waiting']
"""

import json
import multiprocessing
import sys
from contextlib import redirect_stdout, suppress
from importlib import import_module
from io import StringIO
from pathlib import Path

import django
from django.conf import settings
from django.core.management import call_command, execute_from_command_line

DATABASES = ["default", "jobs"]
HEADER = "from postroom.integrations.django import DjangoConsumer, task\n"
CONSUMER = 'DjangoConsumer("tasks", using="jobs", broker=None)\n'
REPORT = '@task\ndef report(): print("report", flush=True)\n'
CLEANUP = '@task\ndef cleanup(): print("{} cleanup", flush=True)\n'


def write_release(name, apps):
    for app, text in apps.items():
        Path(name, app).mkdir(parents=True)
        Path(name, app, "tasks.py").write_text(HEADER + text)


def start(release, work):
    sys.path.insert(0, release)
    apps = sorted(path.name for path in Path(release).iterdir())
    settings.configure(
        INSTALLED_APPS=[*apps, "postroom.integrations.django"],
        POSTROOM={"databases": DATABASES},
        DATABASES={
            alias: {
                "ENGINE": "django.db.backends.sqlite3",
                "NAME": f"{alias}.db",
                "OPTIONS": {"transaction_mode": "IMMEDIATE"},
            }
            for alias in DATABASES
        },
    )
    django.setup()
    work()


def in_process(release, work):
    process = multiprocessing.get_context("fork").Process(target=start, args=(release, work))
    process.start()
    process.join()
    assert process.exitcode == 0


def migrate():
    for alias in DATABASES:
        call_command("migrate", database=alias, verbosity=0)


def first_web_process():
    calls = import_module("billing.tasks").report.using(unique="monday").defer()
    print(f"first report: {len(calls)} call", flush=True)


def second_web_process():
    tasks = import_module("mail.tasks")
    print(f"moved report: {len(tasks.report.using(unique='monday').defer())} calls", flush=True)
    tasks.cleanup.defer()


def worker():
    execute_from_command_line(["manage.py", "postroom", "run", "--until-empty"])


def find_calls():
    command = ["find", "--outbox", "jobs", "--type", "mail.tasks.cleanup", "--json"]
    with redirect_stdout(StringIO()) as output, suppress(SystemExit):
        execute_from_command_line(["manage.py", "postroom", *command])
    states = [call["state"] for call in json.loads(output.getvalue())["messages"]]
    print("calls of mail.tasks.cleanup:", states, flush=True)


billing = CLEANUP.format("billing")
write_release("v1", {"billing": billing + REPORT, "jobs": CONSUMER})
write_release("v2", {"billing": billing, "jobs": CONSUMER, "mail": CLEANUP.format("mail") + REPORT})
in_process("v1", migrate)
in_process("v1", first_web_process)
in_process("v2", second_web_process)
print("old worker:", flush=True)
in_process("v1", worker)
in_process("v2", find_calls)
