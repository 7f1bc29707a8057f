"""One database of a Django project, as the application of Celery tasks and webhooks."""

from typing import Any

from django.db import DEFAULT_DB_ALIAS

from postroom.consumer import Consumer
from postroom.errors import PutRefused
from postroom.integrations.django.consumer import DjangoConsumer
from postroom.integrations.django.outbox import get_postroom, put
from postroom.settings import Settings


class DjangoPostroom:
    """Takes the place of `app` in `WebhookSender(app)` and `WebhookReceiver(app, ...)`."""

    def __init__(self, using: str = DEFAULT_DB_ALIAS) -> None:
        self._alias = using
        self.consumers: list[Consumer] = []

    @property
    def settings(self) -> Settings:
        """The settings in POSTROOM."""
        return get_postroom(self._alias).settings

    def consumer(self, name: str, **options: Any) -> Consumer:
        """Return a new consumer of its database."""
        self.consumers.append(consumer := DjangoConsumer(name, using=self._alias, **options))
        return consumer

    def put(self, connection: Any, /, *events: object) -> object:
        """Put the events into the open atomic block of its database."""
        if getattr(connection, "alias", None) != self._alias:
            raise PutRefused(f"pass django.db.connections[{self._alias!r}] as the connection")
        return put(*events, using=self._alias)
