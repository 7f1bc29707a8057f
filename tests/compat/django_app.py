"""Set up the Django app. Django's settings are global, so `django_queue.py` runs this."""

import django
from django.conf import settings

APP = "postroom.integrations.django"


def set_up(*apps, **options):
    contrib = [f"django.contrib.{name}" for name in ("admin", "auth", "contenttypes")]
    settings.configure(INSTALLED_APPS=[*contrib, APP, *apps], **options)
    django.setup()


def stored_names():
    """Return what Django's tables of permissions and applied migrations refer to."""
    from django.apps import apps  # noqa: PLC0415 - these need the settings
    from django.db.migrations.loader import MigrationLoader  # noqa: PLC0415

    model = apps.get_model("postroom", "DeadLetter")
    migrations = sorted(MigrationLoader(None).disk_migrations.items())
    return {
        "permissions": " ".join(model._meta.default_permissions),
        **{
            f"migration {name}": " ".join(
                operation.describe().replace(" ", "_") for operation in migration.operations
            )
            for (label, name), migration in migrations
            if label == "postroom"
        },
    }
