"""`TenantConsumer`: the same handlers for every tenant, each in its own database and queue."""

from collections.abc import Callable
from contextlib import AbstractAsyncContextManager, AbstractContextManager, nullcontext
from dataclasses import replace
from typing import Any

from postroom.app import Postroom
from postroom.consumer import Consumer
from postroom.consumer.options import Begin
from postroom.drivers import open_store
from postroom.errors import SettingsError

_BEGIN_FOR = (
    "begin_for must take a tenant's name and return that tenant's `begin`, as in "
    "begin_for=lambda tenant: sessions[tenant].begin"
)


class TenantConsumer:
    """Runs one `Consumer` for each outbox, with the inbox in that outbox's database.

        billing = TenantConsumer("billing", begin_for=lambda tenant: engine_of(tenant).begin)

        @billing.on(OrderPlaced)
        def invoice(order: OrderPlaced, context: Context[Connection]) -> None:
            context.connection.execute(insert(invoices).values(order=order.id))

    Each tenant has its own queue on the broker, so one that is down or behind delays no other.
    """

    def __init__(self, name: str, *, begin_for: Callable[[str], Begin], **options: Any) -> None:
        """Take the options of `Consumer`, except `begin`, `store` and `mode="broker"`.

        `begin_for` is called with a tenant's name whenever that tenant's consumer starts.
        """
        if not callable(begin_for):
            raise SettingsError(f"consumer {name!r}: {_BEGIN_FOR}")
        if fixed := sorted(options.keys() & {"begin", "store", "tenant"}):
            raise SettingsError(f"consumer {name!r}: `{fixed[0]}` differs by tenant; leave it out")
        if options.get("mode") == "broker":
            raise SettingsError(
                f"consumer {name!r} keeps failed messages in each tenant's database, which "
                "mode='broker' does not; choose another mode"
            )
        self._begin_for = begin_for
        self._template = Consumer(name, begin=nullcontext, store=open_store("memory:"), **options)
        self.name = name
        self.broker = self._template.broker
        """The name of the broker that it consumes from, if any."""
        self.on = self._template.on
        """Register a handler; see `Consumer.on`."""
        self.on_batch = self._template.on_batch
        """Register a batch handler; see `Consumer.on_batch`."""
        self.middleware = self._template.middleware
        """Register a middleware; see `Consumer.middleware`."""

    def for_outbox(self, postroom: Postroom) -> Consumer:
        """Return the consumer of one tenant, given that tenant's `Postroom`."""
        if (tenant := postroom.name) is None:
            raise SettingsError(
                f"consumer {self.name!r} runs once per tenant, but the outbox has no name: list "
                "the tenants under [outboxes], or set discovery.callback"
            )
        begin = self._begin_for(tenant)
        if not callable(begin) or isinstance(
            begin, AbstractContextManager | AbstractAsyncContextManager
        ):
            raise SettingsError(f"consumer {self.name!r}: {_BEGIN_FOR}")
        self._template.handlers.complete = True
        return replace(self.template(tenant), begin=begin, store=postroom.store)

    def template(self, tenant: str) -> Consumer:
        """Return a tenant's consumer without its database: for its topics and group, not to run."""
        handlers = self._template.handlers.of_tenant(tenant)
        return replace(self._template, tenant=tenant, handlers=handlers)
