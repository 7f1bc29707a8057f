"""`Consumer`: receive messages, handle each in a transaction, and acknowledge it."""

import asyncio

from postroom.broker import Delivery, Subscriber
from postroom.consumer.declaration import Declaration
from postroom.consumer.result import Result
from postroom.consumer.running import Running


class Consumer(Declaration):
    """Lets each message take effect once, in the user's own transaction.

        billing = Consumer("billing", begin=sqlite3_transactions("billing.db"), store=store)

        @billing.on(OrderPlaced)
        def invoice(order: OrderPlaced, context: Context[sqlite3.Connection]) -> None:
            context.connection.execute("insert into invoice values (?)", (order.order_id,))

    The inbox row is written in the handler's transaction, and the message is acknowledged only
    after the commit. A duplicate has no second effect, even if it arrives concurrently.
    """

    _stepping: Running | None = None

    async def run(self, broker: Subscriber | None, stop: asyncio.Event) -> None:
        """Consume until `stop` is set, then finish running handlers and requeue the rest.

        Without a broker, it handles only its stored messages. The broker and the store must be
        open. While either is unavailable, it pauses and retries without counting attempts.
        Cancelling it rolls back the running handlers.
        """
        await Running(self, stop).run(broker)

    async def step(self, delivery: Delivery) -> Result:
        """Handle one delivery, then acknowledge, retry, release or reject it."""
        if self._stepping is None:
            self._stepping = Running(self, asyncio.Event())
        return await self._stepping.step(delivery)

    def close(self) -> None:
        """Stop the threads that run sync handlers; needed only after `step`."""
        if self._stepping is not None:
            self._stepping.close()
            self._stepping = None
