"""`Consumer`: receive messages, handle each in a transaction, and acknowledge it."""

import asyncio
from dataclasses import replace
from typing import TYPE_CHECKING

from postroom._internal.lazy import delaying_forks
from postroom.broker import Delivery, Subscriber
from postroom.consumer.options import ConsumerOptions
from postroom.consumer.result import Result
from postroom.message.chain import outside_chain_block
from postroom.tracing import tracer

if TYPE_CHECKING:
    from postroom.consumer.runtime import Runtime


class Consumer(ConsumerOptions):
    """Lets each message take effect once, in the user's own transaction.

        billing = Consumer("billing", begin=sqlite3_transactions("billing.db"), store=store)

        @billing.on(OrderPlaced)
        def invoice(order: OrderPlaced, context: Context[sqlite3.Connection]) -> None:
            context.connection.execute("insert into invoice values (?)", (order.order_id,))

    The inbox row is written in the handler's transaction, and the message is acknowledged only
    after the commit. A duplicate has no second effect, even if it arrives concurrently.
    """

    if TYPE_CHECKING:  # hidden from `get_type_hints`, which could not resolve it
        _stepping: Runtime | None
    _stepping = None

    async def run(self, broker: Subscriber | None, stop: asyncio.Event) -> None:
        """Consume until `stop` is set, then finish running handlers and requeue the rest.

        Without a broker, it handles only its stored messages. The broker and the store must be
        open. While either is unavailable, it pauses and retries without counting attempts.
        Cancelling it rolls back the running handlers.

        It does not apply `grace` itself.
        """
        options = replace(self, mode="store-first") if self._check_stored_only() else self
        # The caller's span and chain, such as those of a web app's startup, are unrelated.
        with tracer().detached(), outside_chain_block():
            await _load_runtime()(options, stop, getattr(broker, "name", "")).run(broker)

    async def step(self, delivery: Delivery) -> Result:
        """Handle one delivery, then acknowledge, retry, release or reject it."""
        if self._stepping is None:
            self._stepping = _load_runtime()(self, asyncio.Event(), stepping=True)
        return await self._stepping.step(delivery)

    def close(self) -> None:
        """Stop the threads that run sync handlers; needed only after `step`."""
        if self._stepping is not None:
            self._stepping.close()
            self._stepping = None


def _load_runtime() -> type[Runtime]:
    """Import it late, because a process that only declares its consumers needs none of it."""
    with delaying_forks():
        from postroom.consumer.runtime import Runtime  # noqa: PLC0415

    return Runtime
