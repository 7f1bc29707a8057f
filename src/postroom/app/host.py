"""What the Celery and webhook integrations need of an application."""

from collections.abc import Sequence
from typing import Any, Protocol, Unpack

from postroom.connections.clients import is_awaited
from postroom.connections.detect import unwrapped
from postroom.consumer import Consumer
from postroom.consumer.options import ConsumerArguments
from postroom.errors import PutRefused
from postroom.settings import Settings


class Host(Protocol):
    """A `Postroom`, a `FlaskPostroom` or a `DjangoPostroom`."""

    @property
    def settings(self) -> Settings:
        """Its settings."""
        ...

    @property
    def consumers(self) -> Sequence[Consumer]:
        """Its consumers, with their databases."""
        ...

    def consumer(self, name: str, **options: Unpack[ConsumerArguments]) -> Consumer:
        """Add a consumer."""
        ...

    def put(self, connection: Any, /, *events: object) -> object:
        """Put messages into the connection's transaction."""
        ...


def bound_consumer(app: Host, declared: Consumer) -> Consumer:
    """Return the consumer with its database, which Flask and the test harness add to a copy."""
    copies = (consumer for consumer in app.consumers if consumer.handlers is declared.handlers)
    return next(copies, declared)


def require_sync_put(connection: object, messages: str) -> None:
    """Refuse a connection on which `put` must be awaited; `messages` is code for the hint."""
    if not hasattr(connection, "expunge_all") and is_awaited(type(unwrapped(connection))):
        raise PutRefused(
            "send() takes a session or a sync connection; with an async connection, write "
            f"`await app.put(connection, {messages})`"
        )
