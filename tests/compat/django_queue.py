"""Run the queued `django.tasks` and Postroom tasks of a SQLite database, then queue new ones.

    python -m tests.compat.django_queue DATABASE    # prints the calls and the new stored messages

Django's settings are global, so this is a process.
It also reports the names from `django_app.py`, which saves starting another process.
"""

import asyncio
import json
import subprocess
import sys
from contextlib import redirect_stdout
from decimal import Decimal
from pathlib import Path
from unittest.mock import patch

from django.core.management import call_command

from postroom.stores.sqlite import SqliteStore
from tests.compat import data, django_app

_BACKEND = {
    "BACKEND": "postroom.integrations.django.tasks.PostroomBackend",
    "QUEUES": ["default", "mail"],
    "OPTIONS": {"modules": ["tests.compat"]},
}


def run_and_enqueue(database):
    command = [sys.executable, "-m", __name__, database]
    root = Path(__file__).parents[2]
    done = subprocess.run(command, cwd=root, stdout=subprocess.PIPE, check=True, timeout=120)
    return json.loads(done.stdout)


async def _stored_messages(database):
    async with data.opened(SqliteStore(database)) as store:
        return await data.stored_messages(store)


def _main(database):
    django_app.set_up(
        DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": database}},
        POSTROOM={"broker": "memory:", "log": {"level": "warning"}},
        TASKS={"default": _BACKEND, "reports": _BACKEND},
        USE_TZ=True,
    )
    from tests.compat import django_jobs  # noqa: PLC0415 - needs the settings

    call_command("migrate", "postroom", verbosity=0)
    call_command("postroom", "run", "--until-empty")
    send_receipt = django_jobs.send_receipt
    send_receipt.enqueue(1, city="Köln")
    send_receipt.using(queue_name="mail", run_after=data.START).enqueue(2, city="Zürich")
    send_receipt.using(backend="reports").enqueue(3, city="注文")
    django_jobs.charge.using(headers={"note": "grüß dich"}).defer(4, amount=Decimal("9.90"))

    stored = asyncio.run(_stored_messages(database))
    return {
        "names": django_app.stored_names(),
        "calls": django_jobs.calls,
        "refunds": django_jobs.refunds,
        "stored": [row for row in stored if row["route"] != "inbox:tasks"],
        "deferred": [row | {"id": None} for row in stored if row["route"] == "inbox:tasks"][-1:],
    }


if __name__ == "__main__":
    # Heartbeats store the host name.
    with redirect_stdout(sys.stderr), patch("socket.gethostname", return_value="host"):
        report = _main(sys.argv[1])
    json.dump(report, sys.stdout)
