"""Deliver events to a consumer, to test its handlers."""

from collections.abc import Callable, Container, Sequence
from contextlib import closing
from dataclasses import fields, replace
from datetime import UTC, datetime, timedelta
from zlib import crc32

from postroom.app import Postroom
from postroom.brokers.memory import MemoryBroker
from postroom.codecs.encoding import encode
from postroom.connections.captures import captures
from postroom.consumer import Consumer, ParkGaps, Result
from postroom.consumer.options import ConsumerOptions
from postroom.events import ConsumerPaused, DeadLettered, Event, HandlerFailed
from postroom.message import Entry, Message
from postroom.policies.route import DEFAULT_BROKER
from postroom.testing.clock import ManualClock


class ImmediateConsumer(Consumer):
    """Handles every delivery, because no put has stored a copy in its inbox."""

    def _check_routes(self) -> None:
        pass

    def _routes_with_copies(self) -> None:
        return None


class _VerifiedConsumer(ImmediateConsumer):
    """Skips the check of `begin`, which takes six transactions."""

    _is_begin_verified = True


class ImmediateConsumers:
    """The consumers of one `drain`; each is built once, and keeps its threads until `close`."""

    def __init__(self, verified: dict[str, object]) -> None:
        """`verified` has the `begin` of each consumer that is known to commit, and gets more."""
        self._verified = verified
        self._configured: dict[str, Consumer] = {}
        self._started: dict[tuple[str, bool], Consumer] = {}
        self._errors: list[BaseException] = []

    def configured(self, declared: Consumer, configure: Callable[[Consumer], Consumer]) -> Consumer:
        """Return the result of `configure`, which is called once for each consumer."""
        if declared.name not in self._configured:
            self._configured[declared.name] = configure(declared)
        return self._configured[declared.name]

    async def handle(self, consumer: Consumer, message: Message, *, inbox: bool) -> None:
        """Handle the message now, or raise the reason."""
        __tracebackhide__ = True
        if (consumer.name, inbox) not in self._started:
            self._started[consumer.name, inbox] = self._immediate(consumer, inbox=inbox)
        self._errors.clear()
        result = await _step(self._started[consumer.name, inbox], message)
        if result not in {Result.DONE, Result.DUPLICATE, Result.STALE}:
            problem = f"{consumer.name} did not handle {message.type}: it was {result}"
            raise next(iter(self._errors), AssertionError(problem))
        self._verified[consumer.name] = consumer.begin

    def close(self) -> None:
        """Stop the threads."""
        for consumer in self._started.values():
            consumer.close()

    def _immediate(self, consumer: Consumer, *, inbox: bool) -> Consumer:
        options = {field.name: getattr(consumer, field.name) for field in fields(ConsumerOptions)}
        # In the mode `broker`, a failure leaves no row that would block its key in later tests.
        options["mode"] = "direct" if isinstance(consumer.versions, ParkGaps) else "broker"
        options["broker"] = DEFAULT_BROKER
        options["observers"] = (*consumer.observers, self._observe)
        options["handlers"] = consumer.handlers if inbox else consumer.handlers.without_inbox()
        is_verified = self._verified.get(consumer.name) == consumer.begin
        return _on_test_engine((_VerifiedConsumer if is_verified else ImmediateConsumer)(**options))

    def _observe(self, event: Event) -> None:
        if isinstance(event, HandlerFailed | DeadLettered | ConsumerPaused):
            self._errors.append(getattr(event, "exception", None) or AssertionError(event.error))


async def deliver(consumer: Consumer, *events: object) -> list[Result]:
    """Have the consumer handle each event, in this order; return the results.

    Events are encoded as if they came from a broker, and each is handled in a transaction from the
    consumer's `begin`. An event may also be a `Message`; passing it twice makes a duplicate.

        assert await deliver(billing, OrderPlaced("42", 990)) == [Result.DONE]
    """
    messages = [encode(event) for event in events]
    with closing(_on_test_engine(consumer)) as tested:
        return [await _step(tested, message) for message in messages]


async def _step(consumer: Consumer, message: Message) -> Result:
    message = replace(message, topic=message.topic or message.type)
    # The consumer must see an expired message, which the broker would never deliver.
    published_at = datetime.min.replace(tzinfo=UTC)
    # The time is part of the broker's position, which only equal messages may share.
    published_at += timedelta(microseconds=crc32(repr(message).encode() + message.payload))
    broker = MemoryBroker(clock=ManualClock(published_at))
    async with broker.subscribe([message.topic], group="test", prefetch=1) as deliveries:
        await broker.publish([message], timeout=timedelta(seconds=1))
        return await consumer.step(await anext(deliveries))


def _on_test_engine(consumer: Consumer) -> Consumer:
    """Return a copy with the harness's store, if its `engine` is another kind of database."""
    app = getattr(consumer.begin, "__self__", None)
    if not isinstance(app, Postroom) or id(consumer.store) not in captures:
        return consumer
    is_same_kind = type(app.store) is type(consumer.store)
    return consumer if is_same_kind else replace(consumer, store=app.store)


def runnable(entries: Sequence[Entry], now: datetime, failed: Container[str]) -> list[Entry]:
    """Sort the rows by due time, without the failed ids and the rows that wait for their keys."""
    blocked = {
        (entry.route, entry.message.key)
        for entry in entries
        if entry.message.id in failed and entry.message.key is not None
    }
    return [
        entry
        for entry in sorted(entries, key=lambda entry: max(entry.due_at or now, now))
        if entry.message.id not in failed and (entry.route, entry.message.key) not in blocked
    ]
