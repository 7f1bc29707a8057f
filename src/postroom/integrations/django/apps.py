"""The app's configuration."""

from django.apps import AppConfig
from django.core import checks
from django.db.models.signals import post_migrate

from postroom.integrations.django.checks import check_settings, check_tasks
from postroom.integrations.django.tables import create_missing_tables


class PostroomConfig(AppConfig):
    """Registers the system checks, and completes `migrate`."""

    name = "postroom.integrations.django"
    label = "postroom"
    verbose_name = "Postroom"

    def ready(self) -> None:
        """Connect the app to Django."""
        checks.register(check_settings, "postroom")
        checks.register(check_tasks, "postroom")
        post_migrate.connect(create_missing_tables, sender=self)
