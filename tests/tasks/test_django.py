"""Tasks in a Django project's `tasks.py`."""

import os
import re
import subprocess
import sys

import pytest

FILES = {
    "settings.py": """
INSTALLED_APPS = ["postroom.integrations.django", "shop", "stock"]
USE_TZ = False
TIME_ZONE = "Europe/Berlin"
DATABASES = {"default": {
    "ENGINE": "django.db.backends.sqlite3", "NAME": "site.db",
    "OPTIONS": {"transaction_mode": "IMMEDIATE"},
}}
""",
    "shop/__init__.py": "",
    "shop/tasks.py": """
from datetime import datetime
from postroom.integrations.django import periodic, task

@task(transaction=False)
def send(number: int):
    print(f"sent {number}\\n", end="")  # one write, because two threads print

@task
def place(number: int):
    send.defer(number)

@periodic("0 3 1 1 *", timezone="UTC")
def close_year(): ...

@task
def cleanup(at: datetime):
    print(f"sent shop {at.tzinfo}\\n", end="")
""",
    "stock/__init__.py": "",
    "stock/tasks.py": """
from postroom import RetryPolicy
from postroom.integrations.django import DjangoConsumer, task

DjangoConsumer("tasks", broker=None, retry=RetryPolicy(max_attempts=1))

@task
def cleanup():
    print("sent stock\\n", end="")
    raise OSError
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

from django.utils import timezone
import shop.tasks
(call,) = shop.tasks.cleanup.using(deliver_at=timezone.now(), unique=7).defer(timezone.now())
assert call.type == "postroom:tasks:shop.tasks.cleanup"
import stock.tasks
assert not shop.tasks.cleanup.using(unique=7).defer(timezone.now())
stock.tasks.cleanup.using(unique=7).defer()
"""
TESTS = """
import asyncio
from unittest.mock import Mock, patch
from asgiref.sync import sync_to_async
from django.db import connections, transaction
from django.test import TestCase
from postroom.message.derived_ids import is_derived
from postroom.errors import SettingsError
from postroom.integrations.django import consumer, declared_tasks, get_postroom, task
from postroom.integrations.django.testing import drain, eager, outbox_events
from postroom.tasks.task import registration_of
from shop.tasks import place, send

def defer_from(module, value):
    with patch.object(registration_of(last).rules, "module", module):
        return len(last.using(unique=value).defer())

class Tasks(TestCase):
    def test_calls_are_listed_by_task(self):
        place.defer(1)
        assert (outbox_events(place), outbox_events(send)) == ([{"number": 1}], [])

    @eager()
    def test_calls_run_at_the_commit(self):
        with transaction.atomic():
            with transaction.atomic():
                place.defer(5)
            print("sent nothing yet")
        send.defer(6)

    def test_each_module_has_its_own_unique_windows(self):
        assert [defer_from(module, 1) for module in ("a", "b", "a", "b")] == [1, 1, 0, 0]
        # A call without a module takes the same claim as earlier releases.
        assert [defer_from(module, 2) for module in ("a", None)] == [1, 0]
        assert [defer_from(module, 3) for module in (None, "a", "a")] == [1, 0, 0]

    def test_a_late_choice_of_the_tasks_database_is_a_warning(self):
        declared_tasks.declared_consumers()
        with patch.object(consumer._DefaultConsumer, "current", None):
            with self.assertLogs("postroom") as logs:
                consumer._configure_tasks(Mock(using="jobs"))
        assert "an app's `tasks` module" in logs.output[0]

    def test_a_time_of_day_needs_a_zone_unless_the_project_has_utc(self):
        for when in ("0 3 * * *", "@daily", "* * * * mon"):
            with self.assertRaisesRegex(SettingsError, 'timezone="Europe/Berlin"'):
                declared_tasks.periodic(when)
            with self.settings(TIME_ZONE="Etc/UTC"):
                declared_tasks.periodic(when)
        for when in ("*/5 * * * *", "1d"):
            declared_tasks.periodic(when)

    def test_the_consumer_of_tasks_has_one_declaration(self):
        with self.assertRaisesRegex(SettingsError, "declared twice"):
            consumer.DjangoConsumer("tasks", broker=None, concurrency=2)

    def test_a_debounced_call_can_defer_itself(self):
        assert [len(debounced.defer()) for _ in range(2)] == [1, 0]
        assert drain() == 2

    @eager()
    def test_the_async_orm_has_the_tests_connection(self):
        query.defer()
        assert queried_on.pop() is connections["default"]

    @eager()
    def test_to_thread_has_the_tests_connection(self):
        query_in_thread.defer()
        assert queried_on.pop() is connections["default"]

    @eager()
    def test_a_call_waits_for_the_failed_call_of_its_key(self):
        with self.assertRaises(ZeroDivisionError):
            divide.using(key="a").defer(0)
        divide.using(key="a").defer(1)
        divide.using(key="b").defer(2)
        assert outbox_events(divide) == [{"divisor": 0}, {"divisor": 1}]

    async def test_an_async_test_drains_an_async_task(self):
        await sync_to_async(query.defer)()
        await sync_to_async(drain)()
        assert queried_on.pop() is await sync_to_async(lambda: connections["default"])()

    @eager()
    def test_a_calls_commit_hook_runs_once(self):
        with self.captureOnCommitCallbacks() as left:
            with_hook.defer()
        assert (hook_runs, left) == ([None], [])

    def test_calls_chain_through_their_contexts_inside_the_projects_middleware(self):
        entered.clear()
        first.defer()
        drain()
        names = [message.type.split(":")[-1] for message in entered]
        assert names == ["first", "second", "third", "last"]
        assert all(is_derived(message.id) for message in entered[1:])

@task
def divide(divisor: int):
    1 / divisor

@task(transaction=False)
async def query_in_thread():
    queried_on.append(await asyncio.to_thread(lambda: connections["default"]))

entered = []

@get_postroom().middleware
def enter(context):
    entered.append(context.message)
    yield

@task(transaction=False)
async def first(context):
    await second.defer(context, 1)

@task
def second(context, number: int):
    third.defer(context)

@task
def third():
    last.defer()

@task
def last():
    pass

runs, queried_on, hook_runs = [], [], []

@task(transaction=False)
async def query():
    queried_on.append(await sync_to_async(lambda: connections["default"])())

@task
def with_hook():
    transaction.on_commit(after_hook.defer)

@task
def after_hook():
    hook_runs.append(None)

@task
def sync():
    runs.append(None)
    if len(runs) == 1:
        debounced.defer()

debounced = sync.using(unique="sync", unique_for="until_start")
"""


@pytest.fixture
def manage(tmp_path):
    for name, text in FILES.items():
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_text(text)

    def manage(*words, exit_code=0):
        command = [sys.executable, "-m", "django", *words]
        variables = {**os.environ, "DJANGO_SETTINGS_MODULE": "settings"}
        run = subprocess.run(
            command, cwd=tmp_path, env=variables, capture_output=True, text=True, check=False
        )
        assert run.returncode == exit_code, run.stderr
        return run

    return manage


def sent_by(run):
    return [line.removeprefix("sent ") for line in run.stdout.splitlines() if line[:5] == "sent "]


@pytest.mark.slow
def test_the_worker_finds_and_runs_the_tasks_of_installed_apps(manage):
    manage("migrate")
    manage("shell", "-c", DEFER)
    worker = manage("postroom", "run", "--until-empty")

    assert sorted(sent_by(worker)) == ["1", "2", "shop None", "stock"]


@pytest.mark.slow
def test_a_test_case_lists_calls_or_runs_them_eagerly(manage, tmp_path):
    (tmp_path / "test_tasks.py").write_text(TESTS)

    assert sent_by(manage("test", "test_tasks")) == ["nothing yet", "5", "6"]


@pytest.mark.slow
def test_check_reports_a_task_that_cannot_run(manage, tmp_path):
    with (tmp_path / "stock/tasks.py").open("a") as module:
        module.write("@task\nasync def count(): ...\n")

    assert "E003) task count must be `def`" in manage("check", exit_code=1).stderr


@pytest.mark.slow
def test_a_module_that_cannot_be_imported_stops_workers_and_callers(manage, tmp_path):
    (tmp_path / "stock/tasks.py").write_text(FILES["stock/tasks.py"] + "import missing\n")
    defer = "from shop.tasks import place; place.defer(1)"

    assert re.search("W003.*No module named 'missing'", manage("migrate").stderr)
    for words in (("postroom", "run", "--until-empty"), ("shell", "-c", defer)):
        error = manage(*words, exit_code=1).stderr
        assert re.search("cannot import the `tasks` module.*No module named 'missing'", error)


WITH_LIFESPAN = """
import asyncio
from postroom import worker_lifespan
from django.tasks import task

loops = []

@worker_lifespan
async def client():
    loops.append(asyncio.get_running_loop())
    yield

@task()
async def fetch():
    print("sent", loops == [asyncio.get_running_loop()])
"""


@pytest.mark.soak
def test_an_async_task_of_django_runs_on_the_loop_of_the_lifespans(manage, tmp_path):
    (tmp_path / "stock/tasks.py").write_text(WITH_LIFESPAN)
    with (tmp_path / "settings.py").open("a") as settings:
        backend = "postroom.integrations.django.tasks.PostroomBackend"
        settings.write(f"TASKS = dict(default=dict(BACKEND={backend!r}))")
    manage("migrate")
    manage("shell", "-c", "from stock.tasks import fetch; fetch.enqueue()")

    assert sent_by(manage("postroom", "run", "--until-empty")) == ["True"]


HANGS_IN_ATOMIC = """
import time
from django.db import transaction
from postroom.integrations.django import task

@task(transaction=False, time_limit=1, errors={Exception: "dead"})
def hang():
    with transaction.atomic():
        time.sleep(600)

@hang.on_failure
def apologize(error):
    print("sent an apology", flush=True)
"""


@pytest.mark.soak
def test_a_hung_call_loses_sqlites_write_lock(manage, tmp_path):
    (tmp_path / "stock/tasks.py").write_text(HANGS_IN_ATOMIC)
    manage("migrate")
    manage("shell", "-c", "from stock.tasks import hang; hang.defer()")

    assert sent_by(manage("postroom", "run", "--until-empty", exit_code=75)) == ["an apology"]
