"""The consumer: take, apply, acknowledge."""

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

    The inbox row is written in the transaction in which the handler runs; then it is committed,
    and only then the broker is told. A copy, also one in the same instant, has no second effect.
    """

    _stepping: Running | None = None

    async def run(self, broker: Subscriber | None, stop: asyncio.Event) -> None:
        """Consume until `stop` is set; what has begun is ended, the rest is given back.

        Without a broker it works off what stands in its inbox. Broker and store have to be open.
        While one of them cannot be used it pauses and tries again, without spending deliveries.
        Cancelling it rolls back the handlers that are running.
        """
        await Running(self, stop).run(broker)

    async def step(self, delivery: Delivery) -> Result:
        """Handle one delivery to its end, and tell the broker."""
        if self._stepping is None:
            self._stepping = Running(self, asyncio.Event())
        return await self._stepping.step(delivery)

    def close(self) -> None:
        """End the threads in which plain functions run; needed only after `step`."""
        if self._stepping is not None:
            self._stepping.close()
            self._stepping = None
