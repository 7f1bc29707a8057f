"""Which other apps a Django caller imports, as far as their source text tells."""

import sys
from types import SimpleNamespace

import pytest

from postroom.integrations.django import task_modules

TASK = "# postroom\ndef cleanup(): ..."
CONSUMER = "# postroom\nlambda: DjangoConsumer({}, broker=None)"


@pytest.fixture
def other_app(tmp_path, monkeypatch):
    """Return a function that installs an app with these files."""
    monkeypatch.syspath_prepend(tmp_path)

    def install(files):
        for name, text in {"__init__.py": "", **files}.items():
            path = tmp_path / "other_app" / name
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(text)
        config = task_modules.AppConfig("other_app", __import__("other_app"))
        monkeypatch.setattr(task_modules, "apps", SimpleNamespace(get_app_configs=lambda: [config]))
        task_modules.import_related_modules.cache_clear()
        task_modules.may_have_unknown_namesake.cache_clear()

    yield install
    for name in [name for name in sys.modules if name.startswith("other_app")]:
        del sys.modules[name]


@pytest.mark.parametrize(
    ("files", "is_imported"),
    [
        ({"tasks.py": TASK}, True),
        ({"tasks.py": "def cleanup(): ..."}, True),
        ({"tasks.py": "dict(name='cleanup')"}, True),
        ({"tasks/__init__.py": "", "tasks/nightly.py": TASK}, True),
        ({"tasks.py": "from . import jobs", "jobs.py": TASK}, True),
        ({"tasks.py": CONSUMER.format('"tasks"')}, True),
        ({"tasks.py": CONSUMER.format("\n    name='tasks'")}, True),
        ({"tasks.py": "from . import workers", "workers.py": CONSUMER.format("NAME")}, True),
        ({"tasks.py": CONSUMER.format('\n    "mail"')}, False),
        ({"tasks.py": "# postroom\nclass Client:\n    def cleanup(self): ..."}, False),
        ({"tasks.py": "import celery\ndef cleanup(): ..."}, False),
        ({"tasks.py": "# postroom\ndef cleanup_mail(): cleanup.defer()"}, False),
        ({"tasks.py": "", "models.py": "def cleanup(): ...", "tests/cases.py": TASK}, False),
    ],
)
def test_only_an_app_that_may_change_the_call_is_imported(other_app, files, is_imported):
    other_app(files)

    task_modules.import_related_modules("cleanup", find_consumer=True)

    assert ("other_app.tasks" in sys.modules) == is_imported


@pytest.mark.parametrize(
    ("files", "is_unknown"),
    [
        ({"tasks.py": TASK}, False),
        ({"tasks.py": f"import worker_only_package\n{TASK}"}, True),
        ({"tasks.py": f"raise SystemExit(1)\n{TASK}"}, True),
        ({"jobs.py": TASK}, True),
    ],
)
def test_a_namesake_that_was_not_imported_keeps_its_own_windows(other_app, files, is_unknown):
    other_app(files)

    task_modules.import_related_modules("cleanup", find_consumer=True)

    assert task_modules.may_have_unknown_namesake("cleanup") == is_unknown
