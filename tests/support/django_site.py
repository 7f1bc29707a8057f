"""Run the Django project of the tests in a process of its own."""

import json
import os
import re
import subprocess
import sys
from pathlib import Path
from urllib.parse import urlsplit

from tests.support.manual import ROOT, environment

SITE = Path(__file__).parents[1] / "integrations/django_site"
SQLITE = {"ENGINE": "django.db.backends.sqlite3", "OPTIONS": {"transaction_mode": "IMMEDIATE"}}
MIGRATE = "from django.core.management import call_command; call_command('migrate')"


def on_server(url, **options):
    parts = urlsplit(url)
    return {
        "ENGINE": "django.db.backends.postgresql",
        "NAME": parts.path[1:],
        "USER": parts.username,
        "PASSWORD": parts.password or "",
        "HOST": parts.hostname,
        "PORT": parts.port,
        "OPTIONS": options,
    }


class Site:
    """The project in `django_site`, with the given settings."""

    def __init__(self, folder, default=None, **settings):
        self.folder = folder
        databases = {
            "default": {**(default or {**SQLITE, "NAME": "site.db"}), "ATOMIC_REQUESTS": True},
            "other": {**SQLITE, "NAME": "other.db"},
        }
        self.settings = {"DATABASES": databases, "SECRET_KEY": "test", **settings}

    def manage(self, *words, code=0, **variables):
        """Run a management command; return all that it prints."""
        done = subprocess.run(
            [os.environ.get("DJANGO_PYTHON", sys.executable), "-m", "django", *words],
            cwd=self.folder,
            env={
                **environment(),
                **variables,
                "PYTHONPATH": os.pathsep.join([str(SITE), str(ROOT / "src")]),
                "DJANGO_SETTINGS_MODULE": "site_settings",
                "SITE_SETTINGS": json.dumps(self.settings),
            },
            capture_output=True,
            text=True,
            timeout=150,
            check=False,
        )
        assert done.returncode == code, done.stdout + done.stderr
        return done.stdout + done.stderr

    def run_module(self, module, *options):
        """Run one module's cases, with SQLite's test databases in files."""
        for alias, settings in self.settings["DATABASES"].items():
            if settings["ENGINE"] == SQLITE["ENGINE"]:
                settings["TEST"] = {"NAME": f"test_{alias}.db"}
        printed = self.manage("test", module, "--noinput", *options)
        assert int(re.search(r"Ran (\d+) test", printed)[1]) > 0

    def run_cases(self, pattern, *options):
        self.settings.setdefault("POSTROOM", {"databases": ["default", "other"]})
        printed = self.manage("test", "shop", "--noinput", "--pattern", pattern, *options)
        assert int(re.search(r"Ran (\d+) tests", printed)[1]) > 10


def on_mysql(url):
    return on_server(url) | {"ENGINE": "django.db.backends.mysql"}
