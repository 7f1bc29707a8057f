"""`Consumer`: receive messages, handle each in a transaction, and acknowledge it."""

import asyncio

from postroom import events
from postroom._tasks import task_group
from postroom.broker import Delivery, Subscriber
from postroom.consumer.ack import Telling, Trouble
from postroom.consumer.attempt import Trying
from postroom.consumer.backlog import Backlog, left_over
from postroom.consumer.deduplication import Applying
from postroom.consumer.delivery import Handling, Redelivering, Shelving, Storing, Together
from postroom.consumer.failures import reason_of
from postroom.consumer.identity import Naming
from postroom.consumer.options import Declaration
from postroom.consumer.ordering import ActiveTasks, KeyedWork
from postroom.consumer.result import Result
from postroom.consumer.subscription import Receiving, StallRelief, Worker
from postroom.consumer.versions import Versions
from postroom.errors import SettingsError
from postroom.observers import Observers


class Consumer(Declaration):
    """Lets each message take effect once, in the user's own transaction.

        billing = Consumer("billing", begin=sqlite3_transactions("billing.db"), store=store)

        @billing.on(OrderPlaced)
        def invoice(order: OrderPlaced, context: Context[sqlite3.Connection]) -> None:
            context.connection.execute("insert into invoice values (?)", (order.order_id,))

    The inbox row is written in the handler's transaction, and the message is acknowledged only
    after the commit. A duplicate has no second effect, even if it arrives concurrently.
    """

    _stepping: "Running | None" = None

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


_WIND_DOWN = 3.0
"""Seconds that a cancelled consumer has to finish a stop that was already under way."""


class Running:
    """Runs a consumer's handlers until `stop` is set."""

    def __init__(self, declared: Declaration, stop: asyncio.Event) -> None:
        """Build the components; no more handlers can be registered after this."""
        if not declared.topics:
            raise SettingsError(
                f"consumer {declared.name} has no handlers; register some with .on()"
            )
        declared.handlers.complete = True
        self._declared = declared
        self._stop = stop
        self._observers = Observers(declared.observers)
        self._room = asyncio.Semaphore(declared.concurrency)
        self._active = ActiveTasks()
        self._named = Naming(declared.ids)
        self._trouble = Trouble()
        self._telling = Telling(declared.name, observers=self._observers, trouble=self._trouble)
        self._versions = Versions(declared.store, declared.name, declared.versions)
        self._applying = Applying(declared, self._versions, observers=self._observers)
        self._trying = Trying(
            declared, self._applying, self._versions, active=self._active, observers=self._observers
        )
        self._handling = Handling(
            self._trying,
            self._telling,
            Redelivering(declared.failures, self._telling)
            if declared.mode == "broker"
            else Storing(declared, self._applying, self._telling, self._versions, self._active),
            in_turn=declared.mode == "broker",
        )

    async def step(self, delivery: Delivery) -> Result:
        """Handle one delivery, and report the result to the broker."""
        return await self._handling.handle(self._named(delivery))

    async def run(self, broker: Subscriber | None) -> None:
        """Consume; see `Consumer.run`."""
        # In its own task, so that a cancellation reaches the handlers before the cleanup.
        running = asyncio.create_task(self._run(broker))
        try:
            await asyncio.wait((running,))
        except asyncio.CancelledError:
            self._applying.stopping = True
            self._active.cancel()
            try:
                if self._stop.is_set():
                    await asyncio.wait((running,), timeout=_WIND_DOWN)
            finally:
                running.cancel()
                await asyncio.gather(running, return_exceptions=True)
            raise
        running.result()

    async def _run(self, broker: Subscriber | None) -> None:
        declared, emit = self._declared, self._observers.emit
        emit(events.ConsumerStarted(consumer=declared.name, topics=declared.topics))
        ended_by: str | None = None
        try:
            async with task_group() as group:
                group.create_task(self._work_off())
                if broker is None:
                    emit(events.Subscribed(consumer=declared.name))
                else:
                    group.create_task(self._receiving().run(broker, self._stop))
                try:
                    await self._stop.wait()
                finally:
                    # Also on cancellation (Ctrl-C), before the task group waits for its tasks.
                    self._applying.stopping = True
        except Exception as error:
            ended_by = reason_of(error)
            raise
        finally:
            try:
                await self._active.wait()
                # A thread may still be waiting for a connection; do not block the event loop.
                await asyncio.to_thread(self.close)
            finally:
                emit(events.ConsumerStopped(consumer=declared.name, error=ended_by))

    def close(self) -> None:
        """Stop the threads that run sync handlers."""
        self._applying.close()

    async def _work_off(self) -> None:
        """Process stored messages; in the mode `broker`, only if another mode left some."""
        if self._declared.mode != "broker" or await left_over(self._declared, self._stop):
            await self._backlog().run(self._stop)

    def _backlog(self) -> Backlog:
        return Backlog(
            self._declared,
            self._applying,
            self._trying,
            self._versions,
            room=self._room,
            active=self._active,
            observers=self._observers,
        )

    def _receiving(self) -> Receiving:
        return Receiving(
            self._declared,
            self._worker,
            named=self._named,
            away=self._applying.away,
            trouble=self._trouble,
            relief=StallRelief(self._declared, self._applying, self._telling, self._active),
            observers=self._observers,
        )

    def _worker(self) -> Worker:
        declared = self._declared
        if declared.mode == "store-first":
            return Shelving(declared, self._applying, self._telling, self._active)
        together = Together(declared, self._applying, self._trying, self._telling)
        return KeyedWork(
            self._handling.work,
            room=self._room,
            active=self._active,
            leave=self._trouble.leave,
            batch=declared.batch,
            together=together.handle,
        )
