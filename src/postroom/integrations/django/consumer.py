"""A consumer whose handlers use the ORM."""

from dataclasses import dataclass, field
from functools import cache

from django.db import DEFAULT_DB_ALIAS

from postroom._internal.logs import warn_once
from postroom.connections import django_transactions
from postroom.consumer import Consumer
from postroom.consumer.options import Begin, ConsumerOptions
from postroom.errors import SettingsError
from postroom.integrations.django.outbox import get_postroom, project_middleware
from postroom.integrations.django.task_modules import has_imported_task_modules
from postroom.store import Store
from postroom.tasks import DEFAULT_CONSUMER

_begin_of = cache(django_transactions)
"""Idle consumers with the same `begin` share its probe."""


@dataclass(frozen=True, eq=False, repr=False, kw_only=True)
class _DjangoOptions(ConsumerOptions):
    using: str = DEFAULT_DB_ALIAS
    """The database that holds the inbox, and whose writes commit together with the inbox row."""
    begin: Begin = field(init=False)
    store: Store = field(init=False)

    def __post_init__(self) -> None:
        object.__setattr__(self, "begin", _begin_of(self.using))
        super().__post_init__()


class DjangoConsumer(_DjangoOptions, Consumer):
    """A `Consumer` whose handlers run in `transaction.atomic(using)`.

        billing = DjangoConsumer("billing")

        @billing.on(OrderPlaced)
        def invoice(order: OrderPlaced, context: Context) -> None:
            Invoice.objects.create(order_id=order.order_id)

    It takes `using` in place of `begin` and `store`. Handlers are plain functions. One that is
    called `tasks`, with `broker=None`, runs the tasks that name no consumer.
    """

    def __post_init__(self) -> None:
        """Check the options."""
        super().__post_init__()
        if self.handlers.app_middleware == ():  # no application has given it a list
            self.handlers.app_middleware = project_middleware
        # A copy shares the handlers of its original.
        if self.name == DEFAULT_CONSUMER and self.broker is None and not any(self.handlers):
            _configure_tasks(self)


class _DefaultConsumer:
    current: DjangoConsumer | None = None
    is_configured = False


def default_task_consumer() -> DjangoConsumer:
    """Return the project's consumer `tasks`, or else one with the default options."""
    if _DefaultConsumer.current is None:
        _DefaultConsumer.current = DjangoConsumer(DEFAULT_CONSUMER, broker=None)
        _DefaultConsumer.is_configured = False
    return _DefaultConsumer.current


def _configure_tasks(consumer: DjangoConsumer) -> None:
    """Make the consumer the default for tasks, also for those that are declared already."""
    current = _DefaultConsumer.current
    if current is not None and current.handlers is consumer.handlers:
        return
    if current is not None and _DefaultConsumer.is_configured:
        raise SettingsError(f"consumer {DEFAULT_CONSUMER} is declared twice; keep one declaration")
    if consumer.using != DEFAULT_DB_ALIAS and has_imported_task_modules():
        warn_once(
            f"consumer {DEFAULT_CONSUMER}",
            "a process that has not imported it stores its calls in the default database, where "
            "they never run",
            "declare it in an app's `tasks` module",
        )
    if current is not None:
        object.__setattr__(consumer, "handlers", current.handlers)
    _DefaultConsumer.current, _DefaultConsumer.is_configured = consumer, True


def _current_store(consumer: DjangoConsumer) -> Store:
    return get_postroom(consumer.using).store


# Looked up on each use: the test runner imports consumers before it switches to the test database.
# Set here, because in the class body it would become the default of the dataclass field.
setattr(DjangoConsumer, "store", property(_current_store))  # noqa: B010
