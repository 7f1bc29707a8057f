"""The settings of the test site; `test_django.py` passes the variable parts as JSON."""

import gc
import json
import os
import sys
from pathlib import Path

gc.set_threshold(20_000)  # as in tests/conftest.py

given = json.loads(os.environ["SITE_SETTINGS"])
if given.pop("psycopg2", False):
    sys.modules["psycopg"] = None  # Django prefers psycopg 3 if it can import it
if given.pop("pymysql", False):
    import pymysql

    pymysql.install_as_MySQLdb()

BASE_DIR = Path.cwd()
INSTALLED_APPS = ["shop", "postroom.integrations.django"]
ROOT_URLCONF = "shop.views"
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"
if given.pop("admin", False):
    sys.modules["starlette"] = sys.modules["jinja2"] = None  # the admin must not need them
    contrib = ("admin", "auth", "contenttypes", "sessions", "messages", "staticfiles")
    INSTALLED_APPS += [f"django.contrib.{name}" for name in contrib]
    ROOT_URLCONF = "shop.admin_urls"
    STATIC_URL = "static/"
    MIDDLEWARE = [
        "django.contrib.sessions.middleware.SessionMiddleware",
        "django.contrib.auth.middleware.AuthenticationMiddleware",
        "django.contrib.messages.middleware.MessageMiddleware",
    ]
    processors = [
        "django.template.context_processors.request",
        "django.contrib.auth.context_processors.auth",
        "django.contrib.messages.context_processors.messages",
    ]
    TEMPLATES = [
        {
            "BACKEND": "django.template.backends.django.DjangoTemplates",
            "APP_DIRS": True,
            "OPTIONS": {"context_processors": processors},
        }
    ]
globals().update(given)
