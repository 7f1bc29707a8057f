"""Describe the Django app. Django's settings are global, so tests run this in `django_queue.py`."""

import asyncio
from pathlib import Path
from tempfile import TemporaryDirectory

import django
from django.conf import settings
from django.test import RequestFactory

from tests.compat import api, data, webhooks
from tests.compat.recordings import load, missing, releases_with

APP = "postroom.integrations.django"


def set_up(*apps, **options):
    contrib = [f"django.contrib.{name}" for name in ("admin", "auth", "contenttypes")]
    settings.configure(INSTALLED_APPS=[*contrib, APP, *apps], **options)
    django.setup()


def describe():
    """Return what users' migrations, templates and permission tables refer to."""
    from django.apps import apps  # noqa: PLC0415 - these need the settings
    from django.contrib.admin import site  # noqa: PLC0415
    from django.core.management import get_commands  # noqa: PLC0415
    from django.db.migrations.loader import MigrationLoader  # noqa: PLC0415

    model = apps.get_model("postroom", "DeadLetter")
    migrations = sorted(MigrationLoader(None).disk_migrations.items())
    return {
        "commands": " ".join(sorted(name for name, app in get_commands().items() if app == APP)),
        "permissions": " ".join(model._meta.default_permissions),
        **{f"URL {url.name}": f"/{url.pattern}" for url in site.get_model_admin(model).get_urls()},
        **{
            f"migration {name}": " ".join(
                operation.describe().replace(" ", "_") for operation in migration.operations
            )
            for (label, name), migration in migrations
            if label == "postroom"
        },
        **asyncio.run(_webhook_replies()),
    }


async def _webhook_replies():
    replies = {}
    with TemporaryDirectory() as folder:
        async with data.application(Path(folder) / "store.db") as (app, begin):
            view = webhooks.receiver(app, begin, "standard", [], max_body_bytes=1000).django_view
            for subject, (method, headers, body) in webhooks.trial_requests().items():
                reply = view(RequestFactory().generic(method, "/", body, headers=headers))
                replies[f"webhook {subject}"] = f"status={reply.status_code}"
    return replies


def problems():
    """Yield what is incompatible with any release."""
    current = describe()
    for release in releases_with("django.json"):
        yield from missing(load(release / "django.json"), current)
        for name, entry in load(release / "api.json").items():
            if name.startswith(APP):
                yield from api.breaks(name, entry, api.find(name))
