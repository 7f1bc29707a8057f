"""Read the outbox and run handlers in Django's test cases, on the test's own connection."""

import asyncio
import warnings
from collections.abc import AsyncIterator, Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, asynccontextmanager, contextmanager
from dataclasses import dataclass, field, fields, replace
from datetime import UTC, datetime
from typing import Any, overload
from unittest.mock import patch

from asgiref.sync import AsyncToSync, SyncToAsync, ThreadSensitiveContext
from django.db import DEFAULT_DB_ALIAS, connections
from django.db.transaction import Atomic
from django.test import TestCase

from postroom.checks import sends
from postroom.codecs import decode
from postroom.codecs.unique import debounce_name
from postroom.connections.detect import trusted
from postroom.connections.handlers.call_scope import CallScope, with_call_scope
from postroom.consumer import Consumer, ParkGaps, Result
from postroom.consumer.derived import subscribes_to
from postroom.consumer.options import ConsumerOptions
from postroom.errors import SettingsError
from postroom.events import DeadLettered, Event, HandlerFailed
from postroom.integrations.django.conf import databases
from postroom.integrations.django.consumer import DjangoConsumer
from postroom.integrations.django.declared_tasks import declared_consumers
from postroom.integrations.django.isolation import may_connect
from postroom.integrations.django.outbox import get_postroom, open_blocks
from postroom.integrations.django.tables import delete_entry, end_debounce, outbox_entries
from postroom.integrations.django.task_consumers import backend_consumers
from postroom.message import Entry, Message, message_type
from postroom.outbox.writer import put_count
from postroom.policies.route import DEFAULT_BROKER, Routes
from postroom.store import inbox_route
from postroom.tasks.task import BaseTask
from postroom.testing import delivering, handler_check
from postroom.testing.assertions import calls_of

_MAX_ROUNDS = 100


def outbox_messages(*, using: str | None = None) -> list[Message]:
    """Return the messages in the outbox, in the order of their puts, without rolled-back ones."""
    # A message has one row for each consumer of its route.
    entries = outbox_entries(using or DEFAULT_DB_ALIAS)
    return list({entry.message.id: entry.message for entry in entries}.values())


@overload
def outbox_events[T](kind: type[T], *, using: str | None = None) -> list[T]: ...


@overload
def outbox_events(
    kind: BaseTask[Any, Any], *, using: str | None = None
) -> list[dict[str, Any]]: ...


def outbox_events(kind: Any, *, using: str | None = None) -> list[Any]:
    """Return the outbox's events of one `@message` class, or the arguments of a task's calls."""
    if isinstance(kind, BaseTask):
        return calls_of(kind, outbox_messages(using=using))
    declared = message_type(kind)
    if declared is None:
        raise TypeError(f"{kind.__name__} is not an event class; decorate it with @message")
    return [
        None if message.broker_fields.tombstone else decode(message, kind)
        for message in outbox_messages(using=using)
        if message.type in declared.names
    ]


def assert_declared(*, using: str | None = None) -> None:
    """Assert that POSTROOM["sends"] describes each message for a broker in the outbox."""
    __tracebackhide__ = True
    settings = get_postroom(using or DEFAULT_DB_ALIAS).settings
    sends.assert_declared(settings, outbox_messages(using=using))


def deliver(consumer: DjangoConsumer, *events: object) -> list[Result]:
    """Have the consumer handle each event or `Message` in the test's transaction.

    Returns the results; passing a `Message` twice makes a duplicate. If a handler fails, its writes
    are rolled back and its exception is raised.
    """
    return _deliver(consumer, events)


def _deliver(
    consumer: DjangoConsumer, events: Iterable[object], *, immediate: bool = False
) -> list[Result]:
    results: list[Result] = []
    errors: list[BaseException] = []

    def observe(event: Event) -> None:
        if isinstance(event, HandlerFailed | DeadLettered) and event.exception is not None:
            errors.append(event.exception)

    with _on_test_connections(consumer, immediate=immediate) as shared:
        local = shared.within(observers=[observe])
        for event in events:
            results += asyncio.run(delivering.deliver(local, event))
            if errors:
                raise errors[0]
    return results


def drain(*consumers: DjangoConsumer, scheduled: bool = False, published: bool = False) -> int:
    """Run the tasks, and the messages stored for these consumers; return how many ran.

    That includes those that they put. Each runs in the test's transaction and then leaves the
    outbox; an exception is raised, and the next `drain` retries it. With `scheduled`, messages run
    even if their time has not come. With `published`, the consumers also get the messages that a
    broker would deliver to them, which stay in the outbox for other consumers.

    Without `published`, it gives a RuntimeWarning if it leaves such a message to a consumer that no
    local route names.
    """
    __tracebackhide__ = True
    count = _drain(consumers, _Progress(), scheduled=scheduled, published=published)
    if not published:
        _warn_of_published(consumers)
    return count


@dataclass(frozen=True, slots=True)
class _Progress:
    failed: set[str] = field(default_factory=set)
    """The ids of messages that have raised, which are skipped."""
    delivered: set[tuple[str, str]] = field(default_factory=set)
    """The id of each published message that has run, with its consumer's name."""


def _drain(
    consumers: Sequence[DjangoConsumer], progress: _Progress, *, scheduled: bool, published: bool
) -> int:
    __tracebackhide__ = True
    if not all(isinstance(consumer, DjangoConsumer) for consumer in consumers):
        raise SettingsError("drain() takes only DjangoConsumers: drain(billing)")
    by_inbox = {
        (consumer.using, inbox_route(consumer.name)): consumer
        for consumer in (*backend_consumers(), *declared_consumers(), *consumers)
        if isinstance(consumer, DjangoConsumer)
    }
    aliases = [*(alias for alias, _ in by_inbox), *(databases() if published else ())]
    count = 0
    for _ in range(_MAX_ROUNDS):
        before = count
        for alias in dict.fromkeys(aliases):
            now = datetime.now(UTC)
            entries = outbox_entries(alias) if may_connect(alias) else []
            for entry in delivering.runnable(entries, now, progress.failed):
                consumer = by_inbox.get((alias, entry.route))
                # A handler of this round may cancel a scheduled message.
                is_due = (entry.due_at or now) <= now or (scheduled and count == before)
                if consumer is not None and is_due:
                    if debounce_name(entry.message.id, entry.message.headers):
                        end_debounce(alias, entry.seq)
                    progress.failed.add(entry.message.id)
                    deliver(consumer, entry.message)
                    progress.failed.discard(entry.message.id)
                    delete_entry(alias, entry.seq)
                    count += 1
                elif published and is_due:
                    for subscriber in _subscribers(consumers, alias, entry):
                        count += _deliver_published(subscriber, entry.message, progress)
        if count == before:
            return count
    raise AssertionError(f"handlers still put messages after {_MAX_ROUNDS} rounds")


def _subscribers(
    consumers: Sequence[DjangoConsumer], alias: str, entry: Entry
) -> list[DjangoConsumer]:
    """Return the consumers that would get the row's message from a broker, and only from there."""
    return [
        consumer
        for route in get_postroom(alias).routes
        if route.name == entry.route
        for consumer in consumers
        if consumer.broker == route.broker and consumer.name not in route.consumers
        if subscribes_to(consumer, entry.message.topic)
    ]


def _deliver_published(consumer: DjangoConsumer, message: Message, progress: _Progress) -> int:
    """Return 1, or 0 if the consumer has handled the message before."""
    __tracebackhide__ = True
    if (message.id, consumer.name) in progress.delivered:
        return 0
    progress.failed.add(message.id)
    results = _deliver(consumer, [message], immediate=True)
    progress.failed.discard(message.id)
    progress.delivered.add((message.id, consumer.name))
    return 0 if results == [Result.DUPLICATE] else 1


def _warn_of_published(consumers: Sequence[DjangoConsumer]) -> None:
    """Warn if a message waits for a consumer that no local route names, which ran nothing."""
    for consumer in consumers:
        alias = consumer.using
        is_local = any(consumer.name in route.consumers for route in get_postroom(alias).routes)
        entries = outbox_entries(alias) if not is_local and may_connect(alias) else []
        if any(_subscribers([consumer], alias, entry) for entry in entries):
            problem = f"drain() did not run the messages that {consumer.name} gets from a broker"
            warnings.warn(f"{problem}; pass published=True", RuntimeWarning, stacklevel=3)


@contextmanager
def eager(*consumers: DjangoConsumer, published: bool = False) -> Iterator[None]:
    """Call `drain` whenever an outermost atomic block has put something and has committed.

    The blocks in which a `TestCase` runs do not count. A task that is deferred outside any block
    runs at once.
    """
    leave = Atomic.__exit__
    progress = _Progress()
    drained_at, is_draining = put_count(None), False

    def leave_and_drain(block: Any, kind: Any, error: Any, traceback: Any) -> None:
        __tracebackhide__ = True
        nonlocal drained_at, is_draining
        leave(block, kind, error, traceback)
        is_test_block = block._from_testcase  # noqa: SLF001
        if kind or is_test_block or is_draining or drained_at == put_count(None) or open_blocks():
            return
        is_draining = True
        try:
            for _ in range(_MAX_ROUNDS):  # a commit hook may put again
                with _running_commit_hooks():
                    if not _drain(consumers, progress, scheduled=False, published=published):
                        return
            raise AssertionError(f"commit hooks still put messages after {_MAX_ROUNDS} rounds")
        finally:
            drained_at, is_draining = put_count(None), False

    with patch.object(Atomic, "__exit__", leave_and_drain):
        yield


@contextmanager
def _running_commit_hooks() -> Iterator[None]:
    """Run the block's `on_commit` functions once, which a test's transaction would never do."""
    earlier = {connection: len(connection.run_on_commit) for connection in connections.all()}
    try:
        with ExitStack() as stack:
            for connection in earlier:
                hooks = TestCase.captureOnCommitCallbacks(using=connection.alias, execute=True)
                stack.enter_context(hooks)
            yield
    finally:
        for connection, count in earlier.items():
            del connection.run_on_commit[count:]


def check_handler(
    consumer: DjangoConsumer,
    event: object,
    *,
    effects: handler_check.Effects | None = None,
    allow: Iterable[str] = (),
) -> None:
    """Run `postroom.testing.handler_check.check_handler` in the test's transaction."""
    __tracebackhide__ = True
    if not isinstance(consumer, DjangoConsumer):
        raise SettingsError("pass the DjangoConsumer first: check_handler(billing, event)")
    with _on_test_connections(consumer) as local:
        handler_check.check_handler(local, event, effects=effects, allow=allow)


@contextmanager
def _on_test_connections(
    consumer: DjangoConsumer, *, immediate: bool = False
) -> Iterator[Consumer]:
    """With `immediate`, no delivery or failure is stored, which would make a second copy."""
    shared = connections.all()

    def share() -> None:
        # Handlers run in threads, which would otherwise connect anew and see no test data.
        for connection in shared:
            connections[connection.alias] = connection

    @contextmanager
    def sharing() -> Iterator[None]:
        share()
        yield

    @contextmanager
    def begin() -> Iterator[Any]:
        block: Any = consumer.begin()
        with sharing(), block as connection:
            yield connection

    @asynccontextmanager
    async def call_sessions(awaited: bool) -> AsyncIterator[CallScope]:
        if not awaited:
            yield sharing
            return
        # In an async test, the async ORM would use the test's thread, which is busy with this.
        AsyncToSync.executors.current = None
        own_thread = ThreadSensitiveContext()
        SyncToAsync.thread_sensitive_context.set(own_thread)
        executor = ThreadPoolExecutor(1, initializer=share)
        SyncToAsync.context_to_thread_executor[own_thread] = executor
        for_to_thread = ThreadPoolExecutor(initializer=share)
        asyncio.get_running_loop().set_default_executor(for_to_thread)
        try:
            yield sharing
        finally:
            executor.shutdown(wait=False)

    postroom = get_postroom(consumer.using)
    options = {one.name: getattr(consumer, one.name) for one in fields(ConsumerOptions)}
    options["routes"] = consumer.routes or postroom.routes
    options["begin"] = with_call_scope(trusted(begin), call_sessions)
    if immediate:
        options["mode"] = "direct" if isinstance(consumer.versions, ParkGaps) else "broker"
        options["broker"] = DEFAULT_BROKER
        local: Consumer = delivering.ImmediateConsumer(**options)
    else:
        local = Consumer(**_ignoring_stored_rows(options))
    for connection in shared:
        connection.inc_thread_sharing()
    try:
        yield local.within(limits=postroom.settings.limits)
    finally:
        for connection in shared:
            connection.dec_thread_sharing()


def _ignoring_stored_rows(options: dict[str, Any]) -> dict[str, Any]:
    """Make a local consumer handle a delivery now, although a put has stored it in the inbox."""
    routes = options["routes"]
    if options["broker"] and not any(options["name"] in route.consumers for route in routes):
        return options
    unpublished = Routes([replace(route, publish=False) for route in routes])
    mode = options["mode"] if isinstance(options["versions"], ParkGaps) else "broker"
    return options | {"routes": unpublished, "mode": mode, "broker": DEFAULT_BROKER}
