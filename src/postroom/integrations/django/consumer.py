"""A consumer whose handlers use the ORM."""

from dataclasses import dataclass, field

from django.db import DEFAULT_DB_ALIAS

from postroom.connections import django_transactions
from postroom.consumer import Consumer
from postroom.consumer.options import Begin, ConsumerOptions
from postroom.integrations.django.outbox import get_postroom
from postroom.store import Writer


@dataclass(frozen=True, eq=False, repr=False, kw_only=True)
class _DjangoOptions(ConsumerOptions):
    using: str = DEFAULT_DB_ALIAS
    """The database that holds the inbox, and whose writes commit together with the inbox row."""
    begin: Begin = field(init=False)
    store: Writer = field(init=False)

    def __post_init__(self) -> None:
        object.__setattr__(self, "begin", django_transactions(self.using))
        super().__post_init__()


class DjangoConsumer(_DjangoOptions, Consumer):
    """A `Consumer` whose handlers run in `transaction.atomic(using)`.

        billing = DjangoConsumer("billing")

        @billing.on(OrderPlaced)
        def invoice(order: OrderPlaced, context: Context) -> None:
            Invoice.objects.create(order_id=order.order_id)

    It takes `using` in place of `begin` and `store`. Handlers are plain functions.
    """


def _current_store(consumer: DjangoConsumer) -> Writer:
    return get_postroom(consumer.using).store


# Looked up on each use: the test runner imports consumers before it switches to the test database.
# Set here, because in the class body it would become the default of the dataclass field.
setattr(DjangoConsumer, "store", property(_current_store))  # noqa: B010
