"""`defer` leaves an unrelated app alone, and two tasks with one name stay apart.

docs/guides/django.md: "`defer` imports no other app."
docs/guides/tasks.md: "In Django each module has its own windows."
docs/guides/tasks.md: "So `--type` needs the short name"

Expected output:

    billing: 1 call, then 0; reports imported: False
    mail: 1 call, then 0; reports imported: False
    calls of cleanup: 2
"""

import json
import multiprocessing
import sys
from contextlib import redirect_stdout, suppress
from functools import partial
from importlib import import_module
from io import StringIO
from pathlib import Path

import django
from django.conf import settings
from django.core.management import call_command, execute_from_command_line

DATABASES = ["default"]
HEADER = "from postroom.integrations.django import task\n"
CLEANUP = "@task\ndef cleanup(): pass\n"
REPORT = "@task\ndef report(): pass\n"


def write_release(name, apps):
    for app, text in apps.items():
        Path(name, app).mkdir(parents=True)
        Path(name, app, "tasks.py").write_text(HEADER + text)


def start(release, work):
    sys.path.insert(0, release)
    apps = sorted(path.name for path in Path(release).iterdir())
    settings.configure(
        INSTALLED_APPS=[*apps, "postroom.integrations.django"],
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


def web_process(app):
    cleanup = import_module(f"{app}.tasks").cleanup.using(unique="monday")
    first, second = cleanup.defer(), cleanup.defer()
    imported = "reports.tasks" in sys.modules
    print(f"{app}: {len(first)} call, then {len(second)}; reports imported: {imported}", flush=True)


def find_calls():
    with redirect_stdout(StringIO()) as output, suppress(SystemExit):
        execute_from_command_line(["manage.py", "postroom", "find", "--type", "cleanup", "--json"])
    print("calls of cleanup:", len(json.loads(output.getvalue())["messages"]), flush=True)


write_release("v1", {"billing": CLEANUP, "mail": CLEANUP, "reports": REPORT})
in_process("v1", migrate)
in_process("v1", partial(web_process, "billing"))
in_process("v1", partial(web_process, "mail"))
in_process("v1", find_calls)
