"""Functions with the same name, in one application and in two that share a database."""

import asyncio
import importlib
import runpy
import sys
from dataclasses import replace
from types import SimpleNamespace

import pytest

from postroom import Postroom, Query
from postroom.consumer.scheduler import Scheduler
from postroom.consumer.task_lookup import is_declared_by
from postroom.errors import SettingsError, UnknownType
from postroom.events.observers import Observers
from postroom.operations import Operations, Search, Selection
from postroom.store.tasks import TICK
from postroom.testing.harness import Harness
from tests.support.waiting import until

CLEANUP = """
import names_support as support

@support.app.task({options})
def cleanup(number: int):
    support.ran.append((__name__, number))

@cleanup.on_failure
def report(error, number):
    support.ran.append((__name__, error))
"""


@pytest.fixture
def project(tmp_path, monkeypatch):
    """Writes modules, and imports them into a new application as a new process would."""
    support = SimpleNamespace(ran=[])
    monkeypatch.setitem(sys.modules, "names_support", support)
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr(sys, "dont_write_bytecode", True)
    packages = set()

    def unload():
        for name in [name for name in sys.modules if name.partition(".")[0] in packages]:
            del sys.modules[name]

    def start(*modules, options="", source=CLEANUP, url=f"sqlite:///{tmp_path}/shop.db"):
        unload()
        support.app = Postroom.from_url(url, broker="memory:")
        support.app.consumer("tasks", broker=None, poll="20ms", lease="1s")
        for module in modules:
            packages.add(module.partition(".")[0])
            path = tmp_path / f"{module.replace('.', '/')}.py"
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(source.format(options=options))
        importlib.invalidate_caches()
        return support.app, *(importlib.import_module(module).cleanup for module in modules)

    yield SimpleNamespace(start=start, ran=support.ran, path=tmp_path)
    unload()


def call_of(app, task):
    with app.begin() as session:
        (message,) = task.defer(session, 1)
        session.rollback()
    return message


def run(app, message):
    handler, stored = app.consumers[0].handlers.of(message)
    handler(stored, None)


def test_tasks_with_one_function_name_are_named_after_their_modules(project):
    app, invoicing, postage = project.start("invoicing.tasks", "postage.tasks")
    calls = [call_of(app, invoicing), call_of(app, postage)]
    worker, *_ = project.start("postage.tasks", "invoicing.tasks")

    for call in calls:
        run(worker, call)

    assert (invoicing.name, postage.name) == ("invoicing.tasks.cleanup", "postage.tasks.cleanup")
    assert project.ran == [("invoicing.tasks", 1), ("postage.tasks", 1)]


@pytest.mark.parametrize("sender", [["postage.tasks"], ["postage.tasks", "invoicing.tasks"]])
@pytest.mark.parametrize("worker", [["postage.tasks"], ["invoicing.tasks", "postage.tasks"]])
def test_a_call_and_its_hook_find_their_module_whatever_each_process_imports(
    project, sender, worker
):
    call = call_of(*project.start(*sender)[:2])
    app, *_ = project.start(*worker)

    run(app, call)
    run(app, replace(call, type=f"{call.type}:failed"))

    assert project.ran == [("postage.tasks", 1), ("postage.tasks", "")]


@pytest.mark.parametrize("suffix", ["", ":failed"])
def test_a_call_of_another_modules_task_waits_until_one_is_named(project, suffix):
    call = call_of(*project.start("uploads"))
    call = replace(call, type=call.type + suffix)

    with pytest.raises(UnknownType, match=r'cleanup in uploads.* in accounts.*name="cleanup"'):
        run(project.start("accounts")[0], call)
    assert not is_declared_by("accounts", call.type, call)
    assert not project.ran

    run(project.start("accounts", options='name="cleanup"')[0], call)
    assert [module for module, _ in project.ran] == ["accounts"]


def test_a_tick_runs_after_its_task_has_moved(project):
    call = call_of(*project.start("uploads"))

    run(project.start("accounts")[0], call.with_headers({**call.headers, TICK: "1"}))

    assert project.ran == [("accounts", 1)]


def test_a_task_that_is_named_after_its_module_keeps_its_short_calls(project):
    call = call_of(*project.start("postage.tasks"))
    project.start("invoicing.tasks")
    app, _ = project.start("postage.tasks", options='name="postage.tasks.cleanup"')
    importlib.import_module("invoicing.tasks")

    run(app, call)
    run(app, replace(call, type=f"{call.type}:failed"))

    assert project.ran == [("postage.tasks", 1), ("postage.tasks", "")]


def test_an_ambiguous_call_waits_and_says_what_to_name(project):
    call = call_of(*project.start("kiosk_web"))
    app, *_ = project.start("invoicing.tasks", "postage.tasks")

    with pytest.raises(UnknownType, match=r'call of cleanup in kiosk_web.*name="cleanup"'):
        run(app, call)

    app, _ = project.start("postage.tasks", options='name="cleanup"')
    importlib.import_module("invoicing.tasks")
    run(app, call)
    assert project.ran == [("postage.tasks", 1)]


async def test_a_unique_value_belongs_to_one_function_whatever_each_process_imports(project):
    counts = []
    for module in ("uploads", "accounts", "uploads", "accounts"):
        app, task = project.start(module)
        async with app:
            await app.store.migrate()
            with app.begin() as session:
                counts.append(len(task.using(unique="7").defer(session, 1)))

    assert counts == [1, 1, 0, 0]


@pytest.mark.parametrize("options", ["", 'name="cleanup"'])
def test_a_call_of_a_new_namesake_waits_for_a_worker_that_has_it(project, options):
    call = call_of(*project.start("kiosk.exports", "kiosk.users")[:2])
    (project.path / "kiosk/exports.py").write_text("")
    previous_release, _ = project.start("kiosk.users", options=options)

    with pytest.raises(UnknownType, match="import"):
        run(previous_release, call)


def test_a_debounce_belongs_to_one_function_whatever_each_process_imports(project):
    def debounce_name(*modules):
        app, task, *_ = project.start(*modules)
        with Harness(app):
            return call_of(app, task.using(unique="user:7", unique_for="until_start")).key

    alone, other = debounce_name("postage.tasks"), debounce_name("invoicing.tasks")

    assert debounce_name("postage.tasks", "invoicing.tasks") == alone != other


def test_a_call_without_a_module_runs_only_if_one_task_has_its_name(project):
    call = replace(call_of(*project.start("invoicing.tasks")), headers={})

    run(project.start("postage.tasks")[0], call)
    with pytest.raises(UnknownType, match=r"that name in invoicing.tasks and postage.tasks"):
        run(project.start("invoicing.tasks", "postage.tasks")[0], call)

    assert project.ran == [("postage.tasks", 1)]


async def test_a_functions_name_selects_its_calls_with_and_without_a_module(project, store_url):
    async with project.start(url=store_url)[0] as app:
        await app.store.migrate()
    stored = []
    for modules in (["postage.tasks"], ["postage.tasks", "invoicing.tasks"]):
        app, *tasks = project.start(*modules, url=store_url)
        other = app.task(name="other.cleanup")(lambda number: number)
        async with app:  # its end closes the engine's connections
            with app.begin() as session:
                stored += [task.using(delay="1h").defer(session, 1)[0] for task in tasks]
                other.using(delay="1h").defer(session, 1)

    async with app:
        operations = Operations(app)
        by_name = await operations.find(Search(type="cleanup"))
        by_module = await operations.find(Search(type="invoicing.tasks.cleanup"))
        discarded = await operations.discard_waiting(Selection(type="cleanup")).apply(actor="ann")
        left = await app.store.find(Query(), limit=9)

    assert {row.message.id for row in by_name.entries} == {call.id for call in stored}
    assert [row.message.id for row in by_module.entries] == [stored[-1].id]
    assert discarded.count == 3
    assert {row.message.type for row in left} == {"postroom:tasks:other.cleanup"}


def test_a_script_that_is_also_imported_is_told_where_to_declare_its_tasks(project):
    project.start("invoicing.tasks")

    with pytest.raises(SettingsError, match="declare its tasks in another module"):
        runpy.run_path(sys.modules["invoicing.tasks"].__file__, run_name="__main__")


def test_two_tasks_cannot_be_given_one_name(project):
    with pytest.raises(SettingsError, match="two tasks are called sweep"):
        project.start("invoicing.tasks", "postage.tasks", options='name="sweep"')


@pytest.mark.soak
async def test_the_workers_of_two_services_each_get_their_own_calls(project):
    modules = ("invoicing_service", "postage_service")
    services = [project.start(module, options=f"name={module!r}") for module in modules]
    (invoicing, _), (postage, _) = services

    async with invoicing, postage:
        await invoicing.store.migrate()
        async with (
            invoicing.running_consumer(invoicing.consumers[0]),
            postage.running_consumer(postage.consumers[0]),
        ):

            async def both_are_known():
                return len(await invoicing.store.workers()) == 2

            async def is_empty():
                return not await invoicing.store.find(Query(), limit=1)

            await until(both_are_known)
            await asyncio.to_thread(defer_to_each, services)
            await until(is_empty)

    expected = [(name, n) for name in ("invoicing_service", "postage_service") for n in range(8)]
    assert sorted(project.ran) == expected


def defer_to_each(services):
    for app, cleanup in services:
        with app.begin() as session:
            for number in range(8):
                cleanup.defer(session, number)


@pytest.mark.soak
async def test_an_expired_call_waits_for_the_worker_that_has_its_hook(project):
    old, _ = project.start("invoicing_service", options='name="other"')
    new, cleanup = project.start("postage_service")

    async with old, new:
        await old.store.migrate()
        async with old.running_consumer(old.consumers[0]), new.running_consumer(new.consumers[0]):

            async def both_are_known():
                return len(await old.store.workers()) == 2

            async def all_hooks_ran():
                return len(project.ran) == 8

            def defer_expired():
                with new.begin() as session:
                    for number in range(8):
                        cleanup.using(expires_in=0.000001).defer(session, number)

            await until(both_are_known)
            await asyncio.to_thread(defer_expired)
            await until(all_hooks_ran)

    assert set(project.ran) == {("postage_service", "expired while it waited")}


async def test_a_paused_task_stays_paused_when_a_namesake_renames_it(project):
    source = CLEANUP.replace("task({options})", 'periodic("@yearly")').replace(": int", "=0")

    async def start_schedules(*modules):
        app, *_ = project.start(*modules, source=source)
        async with app:
            await app.store.migrate()
            await Scheduler(app.consumers[0], Observers([])).catch_up()
            if len(modules) == 1:
                await Operations(app).pause(task="cleanup", actor="tester")
            return {pause.route.rpartition(":")[2] for pause in await app.store.pauses()}

    await start_schedules("invoicing.tasks")

    assert "invoicing.tasks.cleanup" in await start_schedules("invoicing.tasks", "postage.tasks")
