"""Django's `flush`, extended to Postroom's tables, which have no models."""

from typing import Any

from django.core.management.commands import flush
from django.db.models.signals import post_migrate

from postroom.integrations.django.tables import empty_tables


class Command(flush.Command):
    """Also deletes messages and inbox rows, so that they do not outlive a TransactionTestCase."""

    def handle(self, **options: Any) -> None:
        """Flush the models' tables, then Postroom's."""
        confirmed = not options["interactive"]

        def flushed(**_: object) -> None:
            # The signal is the only sign that the user has answered "yes".
            nonlocal confirmed
            confirmed = True

        post_migrate.connect(flushed)
        try:
            super().handle(**options)
        finally:
            post_migrate.disconnect(flushed)
        if confirmed:
            empty_tables(options["database"])
