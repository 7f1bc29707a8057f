"""Imports need no extra, load little, and have no cycle."""

import inspect
import re
import sqlite3
import subprocess
import sys
from graphlib import TopologicalSorter
from importlib import import_module
from pathlib import Path
from pkgutil import resolve_name
from typing import get_type_hints

import grimp
import pytest

import postroom

SOURCE = Path(postroom.__file__).parent
LAZY_PACKAGES = sorted(
    ".".join(path.parent.relative_to(SOURCE.parent).parts) for path in SOURCE.rglob("__init__.pyi")
)
ONLY_FOR_RUNNING = (
    *("app.runner", "checks.", "desk", "inbox", "outboxes", "relay.relay", "relay.publisher"),
    *("consumer.runtime", "consumer.attempts", "consumer.receiving", "consumer.stored"),
    *("consumer.transactions", "consumer.failures"),
)
DEFERS_A_TASK = """
from postroom import Postroom

app = Postroom.from_url("sqlite:///shop.db")

@app.task
def greet(name: str) -> None: ...

with app.begin() as session:
    greet.defer(session, "Ann")
"""


def modules_after(script, cwd=None):
    """Run it in a new process; return Postroom's modules, without the name of the package."""
    script += "\nimport sys; print(*sys.modules)"
    ended = subprocess.run(
        [sys.executable, "-c", script], capture_output=True, text=True, cwd=cwd, check=False
    )
    assert ended.returncode == 0, ended.stderr
    names = (name.partition(".") for name in ended.stdout.split())
    return sorted(name for package, _, name in names if package == "postroom")


def test_the_import_loads_only_what_declarations_need():
    """If it fails, `python -X importtime -c "import postroom"` shows who imports what."""
    loaded = modules_after("from postroom import Postroom")

    assert [name for name in loaded if name.startswith(ONLY_FOR_RUNNING)] == []
    assert len(loaded) <= 94


async def test_deferring_a_task_loads_no_consumer_relay_or_other_database(tmp_path):
    async with postroom.Postroom.from_url(f"sqlite:///{tmp_path}/shop.db", broker="memory:") as app:
        await app.store.migrate()
    other_stores = ("stores.postgresql", "stores.mysql", "stores.mssql")

    loaded = modules_after(DEFERS_A_TASK, tmp_path)

    assert [name for name in loaded if name.startswith(ONLY_FOR_RUNNING + other_stores)] == []
    assert len(loaded) <= 231


def test_opening_an_application_loads_its_relay_and_consumers():
    """A later import would block the event loop while leases and deadlines run."""
    loaded = modules_after(
        "import asyncio; from postroom import Postroom, Settings\n"
        "asyncio.run(Postroom(Settings(store='memory:', broker='memory:')).__aenter__())"
    )

    assert {"relay.relay", "consumer.runtime"} <= set(loaded)


def test_a_worker_loads_no_other_command():
    loaded = modules_after(
        "from postroom.__main__ import _load_app; _load_app(['--app', 'shop:app', 'run'])"
    )

    assert [name for name in loaded if name.startswith("cli.commands.")] == ["cli.commands.workers"]
    assert "operations.api" not in loaded


def test_submodules_are_attributes_of_the_package():
    assert "inbox" in modules_after("import postroom; postroom.inbox.Inbox; postroom.observe")
    assert not hasattr(postroom, "Relai")


@pytest.mark.parametrize("name", LAZY_PACKAGES)
def test_each_lazy_export_exists(name):
    package = import_module(name)

    assert [export for export in package.__all__ if not hasattr(package, export)] == []
    assert set(package.__all__) <= set(dir(package))


def test_the_decorator_message_is_not_hidden_by_its_module():
    modules_after("import postroom.message.chain; assert callable(postroom.message)")


def test_the_documented_error_classifiers_are_exported():
    error = sqlite3.OperationalError("no such table: orders")

    assert (postroom.connections.outage(error), postroom.connections.conflict(error)) == (
        None,
        False,
    )


@pytest.mark.parametrize("cls", [postroom.Postroom, postroom.Consumer, postroom.Outbox])
def test_the_annotations_of_public_methods_can_be_evaluated(cls):
    get_type_hints(cls)
    for name, method in inspect.getmembers(cls, inspect.isroutine):
        if name == "__init__" or not name.startswith("_"):
            get_type_hints(method)


def test_each_name_of_the_reference_has_a_signature():
    """`inspect.signature` evaluates the annotations, and so fails on a name for type checkers."""
    pages = "".join(page.read_text("utf-8") for page in SOURCE.parents[1].glob("docs/**/*.md"))
    names = re.findall(r"(?m)^::: (postroom(?!\.integrations\.django)\S+)", pages)
    functions = [
        member
        for thing in map(resolve_name, names)
        for name, member in [("", thing), *vars(thing).items()]
        if inspect.isfunction(member) and (name == "__init__" or not name.startswith("_"))
    ]

    assert len([inspect.signature(function) for function in functions]) > 100


@pytest.mark.parametrize(
    ("library", "module"),
    [
        ("sqlalchemy", "postroom.app.engine.database"),
        ("django", "postroom.integrations.django"),
        ("redis", "postroom.brokers.redis"),
        ("pymssql._mssql", "postroom.stores.mssql.store"),
    ],
)
def test_an_old_library_is_refused(library, module):
    script = f"import {library}; {library}.__version__ = '2.0.1'; import {module}"

    with pytest.raises(AssertionError, match=r"2\.0\.1 is too old for Postroom; upgrade to"):
        modules_after(script)


def test_the_import_is_light() -> None:
    heavy = {"sqlalchemy", "aiosqlite", "typer", "rich", "greenlet", "pydantic", "attrs"}
    script = f"import sys, postroom; print(*sorted({heavy} & set(sys.modules)))"

    loaded = subprocess.run([sys.executable, "-c", script], check=True, capture_output=True)

    assert loaded.stdout.split() == []


def test_no_modules_import_each_other():
    """This includes imports inside functions; a CycleError names the modules."""
    graph = grimp.build_graph("postroom", cache_dir=None, exclude_type_checking_imports=True)
    imports = {module: graph.find_modules_directly_imported_by(module) for module in graph.modules}

    assert "postroom.app" in list(TopologicalSorter(imports).static_order())


def test_no_test_module_is_imported():
    """Shared helpers belong in tests/support."""
    pattern = re.compile(r"^ *(?:from|import) tests\b.*[. ]test_.*", re.MULTILINE)
    sources = [path.read_text("utf-8") for path in Path(__file__).parent.rglob("*.py")]

    assert pattern.search("from tests.tasks.test_tasks import app")
    assert [line for source in sources for line in pattern.findall(source)] == []


def test_a_patch_leaves_no_mock_in_a_lazy_export():
    modules_after("""
import postroom
from unittest.mock import patch

with patch("postroom.relay.relay.Relay"):
    postroom.Relay
assert isinstance(postroom.Relay, type)
assert postroom.observe.logs.LogObserver
""")


def test_a_fork_waits_until_another_thread_has_loaded_the_runner():
    modules_after("""
import os, signal, sys, threading, time
from postroom import Postroom, Settings

app = Postroom(Settings(store="memory:", broker="memory:"))
threading.Thread(target=app.relay).start()
while "postroom.app.runner" not in sys.modules:
    time.sleep(0.001)
if not (child := os.fork()):
    signal.alarm(20)
    app.relay()
    os._exit(0)
assert os.waitpid(child, 0)[1] == 0
""")
