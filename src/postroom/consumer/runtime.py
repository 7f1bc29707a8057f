"""`Runtime`: the parts of a running consumer, from its start to its stop."""

import asyncio
from contextlib import nullcontext, suppress
from dataclasses import replace

from postroom import events
from postroom._internal.tasks import cancel_until_done, task_group, unless_stopped
from postroom.broker import Delivery, Subscriber, with_defaults
from postroom.consumer.attempts.admission import Admission
from postroom.consumer.attempts.shared import SharedParts
from postroom.consumer.derived import broker_copy_check
from postroom.consumer.failures import reason_of, warning
from postroom.consumer.heartbeat import Heartbeat
from postroom.consumer.lifespans import within_lifespans
from postroom.consumer.options import ConsumerOptions
from postroom.consumer.receiving.ack import Acknowledger
from postroom.consumer.receiving.catch_up import CatchUp
from postroom.consumer.receiving.checks import SubscriptionChecks
from postroom.consumer.receiving.delivery import DeliveryProcessor
from postroom.consumer.receiving.gap_recorder import GapRecorder
from postroom.consumer.receiving.identifier import Identifier
from postroom.consumer.receiving.subscription import Subscription
from postroom.consumer.records import Recorder
from postroom.consumer.result import Result
from postroom.consumer.scheduler import Scheduler
from postroom.consumer.stored.messages import StoredMessages, wait_for_stored_messages
from postroom.consumer.stored.reidentification import Reidentification
from postroom.errors import StoreError
from postroom.policies.long_attempts import running_handlers

_STOP_TIMEOUT = 3.0
"""Seconds that a cancelled consumer has to finish a stop that was already under way."""


class Runtime:
    """Runs a consumer's handlers until `stop` is set."""

    def __init__(
        self,
        options: ConsumerOptions,
        stop: asyncio.Event,
        driver: str = "",
        *,
        stepping: bool = False,
    ) -> None:
        """Build the components; no more handlers can be registered after this."""
        options.check()
        options.handlers.complete = True
        if options.handlers.skips_inbox and options.broker is not None and not stepping:
            # Only its inbox row shows that the broker's copy of a local message was handled.
            handlers = options.handlers.with_inbox_for(broker_copy_check(options))
            options = replace(options, handlers=handlers)
        self._options = options
        self._stop = stop
        self._parts = parts = SharedParts(options, driver, stepping=stepping)
        self._database = parts.database
        self._identify = Identifier(options, self._warn, counts=parts.rules, skips=parts.skips)
        self._reidentification = Reidentification(parts, self._identify)
        self._acks = Acknowledger(options.name, parts.observers)
        self._catch_up = CatchUp(options)
        admission = Admission(lambda: True) if stepping else Admission(self._may_start, parts.slots)
        self._processor = DeliveryProcessor(parts, self._acks, admission)

    def _warn(self, problem: str, fix: str) -> None:
        self._parts.observers.emit(warning(self._options.name, problem, fix))

    def _may_start(self) -> bool:
        return not self._database.stopping and self._database.pause.current is None

    async def step(self, delivery: Delivery) -> Result:
        """Handle one delivery, and report the result to the broker."""
        return await self._processor.process(await self._identify.of_delivery(delivery))

    async def run(self, broker: Subscriber | None) -> None:
        """Consume; see `Consumer.run`."""
        async with within_lifespans(self._stop) as has_started:
            if has_started:
                await self._run_in_task(broker)

    async def _run_in_task(self, broker: Subscriber | None) -> None:
        # In its own task, so that a cancellation reaches the handlers before the cleanup.
        running = asyncio.create_task(self._run(broker))
        try:
            await asyncio.wait((running,))
        except asyncio.CancelledError:
            self._database.stopping = True
            self._parts.active.cancel()
            try:
                if self._stop.is_set():
                    await asyncio.wait((running,), timeout=_STOP_TIMEOUT)
            finally:
                running.cancel()
                await asyncio.gather(running, return_exceptions=True)
            raise
        running.result()

    async def _run(self, broker: Subscriber | None) -> None:
        options = self._options
        emit = self._parts.observers.emit
        running_handlers.set(self._parts.running.handlers)
        emit(events.ConsumerStarted(consumer=options.name, topics=options.topics))
        ended_by: str | None = None
        recorder = Recorder(options, broker)
        heartbeat = Heartbeat(self._parts, options.store, recorder.fingerprints)
        # Outside the task group, because handlers outlast it.
        supervising = asyncio.create_task(self._supervise(heartbeat))
        try:
            if broker is None:  # before a handler on SQLite can keep the store busy
                with suppress(StoreError):  # `recorder.run` tries again
                    await unless_stopped(recorder.start(), self._stop)
            async with task_group() as group:
                group.create_task(self._run_stored_messages())
                recording = group.create_task(recorder.run())
                if broker is None:
                    emit(events.Subscribed(consumer=options.name))
                else:
                    group.create_task(self._run_subscription(broker, recorder))
                watching = group.create_task(self._watch_database(subscribes=broker is not None))
                following = group.create_task(self._database.fence.run())
                scheduling = group.create_task(self._run_scheduler())
                # If `supervising` fails, so does the consumer: nothing would stop its handlers.
                checking = group.create_task(asyncio.wait_for(asyncio.shield(supervising), None))
                try:
                    with self._catch_up.receiving() if broker is None else nullcontext():
                        await self._stop.wait()
                finally:
                    for task in (watching, following, scheduling, checking, recording):
                        cancel_until_done(task)
                    # Also on cancellation (Ctrl-C), before the task group waits for its tasks.
                    self._database.stopping = True
        except Exception as error:
            ended_by = reason_of(error)
            raise
        finally:
            try:
                await self._parts.active.wait()
                cancel_until_done(supervising)
                await asyncio.wait((supervising,))
                await self._parts.crash_loops.close()
                await heartbeat.send_last()
                # A thread may still be waiting for a connection; do not block the event loop.
                await asyncio.to_thread(self.close)
            finally:
                supervising.cancel()
                emit(events.ConsumerStopped(consumer=options.name, error=ended_by))

    def close(self) -> None:
        """Stop the threads that run sync handlers."""
        self._database.executor.close()
        self._parts.attempts.calls.close()

    async def _supervise(self, heartbeat: Heartbeat) -> None:
        """Record and bound the running attempts, until cancelled."""
        parts = self._parts
        async with task_group() as group:
            group.create_task(parts.stopper.enforce_limits())
            group.create_task(parts.running.release_idle_connections())
            group.create_task(heartbeat.run())
            group.create_task(parts.cancellations.watch())
            await self._stop.wait()
            parts.running.is_stopping = True
            await asyncio.sleep(parts.running.tick / 2)  # quick ones reset their own counts
            await parts.crash_loops.note_stop()

    async def _watch_database(self, *, subscribes: bool) -> None:
        if not subscribes:  # the inbox worker would only pause for a wrong `begin`
            await self._database.verify_begin()
        await self._database.locks.watch()

    async def _run_scheduler(self) -> None:
        if self._options.handlers.tasks and self._options.handlers.puts_ticks:
            await Scheduler(self._options, self._parts.observers).run(self._stop)

    async def _run_stored_messages(self) -> None:
        if self._options.mode == "broker":
            # This mode stores nothing itself, so it needs no lease until a row appears.
            async with self._database.pause.polling():
                if not await wait_for_stored_messages(self._options, self._stop):
                    return
        await StoredMessages(self._parts, self._catch_up, self._reidentification).run(self._stop)

    async def _run_subscription(self, broker: Subscriber, recorder: Recorder) -> None:
        gaps = GapRecorder(self._options, self._parts.observers)
        with_defaults(broker).report_gaps(self._options.group, gaps.record)
        subscription = Subscription(
            self._parts, self._processor, self._identify, acks=self._acks, catch_up=self._catch_up
        )
        checks = SubscriptionChecks(self._options, broker, self._parts.observers, recorder)
        await subscription.run(
            broker, checks, self._stop, self._reidentification.before_subscribing
        )
