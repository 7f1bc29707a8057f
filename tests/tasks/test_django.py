"""Tasks in a Django project's `tasks.py`."""

import os
import subprocess
import sys

import pytest

FILES = {
    "settings.py": """
INSTALLED_APPS = ["postroom.integrations.django", "shop", "legacy"]
DATABASES = {"default": {
    "ENGINE": "django.db.backends.sqlite3", "NAME": "site.db",
    "OPTIONS": {"transaction_mode": "IMMEDIATE"},
}}
""",
    "legacy/__init__.py": "",
    "legacy/tasks.py": "import another_task_queue",
    "shop/__init__.py": "",
    "shop/tasks.py": """
from postroom.integrations.django import periodic, task

@task(transaction=False)
def send(number: int):
    print(f"sent {number}\\n", end="")  # one write, because two threads print

@task
def place(number: int):
    send.defer(number)

@periodic("0 3 1 1 *")
def close_year(): ...
""",
}
DEFER = """
from django.db import transaction
from shop.tasks import place
place.defer(1)
with transaction.atomic():
    place.defer(number=2)
with transaction.atomic():
    place.defer(3)
    transaction.set_rollback(True)
"""


@pytest.mark.slow
def test_the_worker_finds_and_runs_the_tasks_of_installed_apps(tmp_path):
    for name, text in FILES.items():
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_text(text)

    def manage(*words):
        command = [sys.executable, "-m", "django", *words]
        variables = {**os.environ, "DJANGO_SETTINGS_MODULE": "settings"}
        run = subprocess.run(
            command, cwd=tmp_path, env=variables, capture_output=True, text=True, check=False
        )
        assert run.returncode == 0, run.stderr
        return run

    manage("migrate")
    manage("shell", "-c", DEFER)
    worker = manage("postroom", "run", "--until-empty")

    sent = [line for line in worker.stdout.splitlines() if line.startswith("sent ")]
    assert sorted(sent) == ["sent 1", "sent 2"]
    assert "cannot import legacy.tasks" in worker.stderr
