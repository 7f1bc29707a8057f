"""Refuse a group that is another service's, and a broker that lacks the consumer's backlog."""

from collections.abc import Sequence
from contextlib import suppress

from postroom._internal import shell
from postroom._internal.clock import from_micros
from postroom._internal.patterns import matches_pattern
from postroom.broker import HasBacklog, QueueStatus, Source
from postroom.consumer.derived import is_local
from postroom.consumer.options import ConsumerOptions
from postroom.consumer.records import declared_record
from postroom.desk.losses import Ledger
from postroom.diagnostics import Problem
from postroom.errors import BrokerError, StoreError, StoreUnavailable
from postroom.policies.route import Routes
from postroom.store.consumers import ConsumerRecord, consumer_record, covers
from postroom.store.reconciling import SentRow

_PAGE, _PAGES = 2000, 25
"""A backlog consists of the latest messages, so only that many are compared."""


async def group_refusal(options: ConsumerOptions, broker: object) -> Problem | None:
    """Return why the consumer must not start with its group. Raises StoreUnavailable."""
    try:
        if is_local(options):
            return None
        if await is_foreign(options, broker):
            return foreign_group(options)
        return await _changed_broker(options, broker)
    except StoreError as error:
        if isinstance(error, StoreUnavailable):
            raise
        return None  # the mode `broker` works without a readable store


def foreign_group(options: ConsumerOptions) -> Problem:
    """Return the problem that `is_foreign` finds."""
    return Problem(
        problem=f"the group {options.group} is in use, but this database has no record of it; if "
        "another service has a consumer of this name, each would get only a part of the messages",
        fix=f"rename the consumer or, if the group is its own, run {_adopt(options)}",
    )


def _adopt(options: ConsumerOptions) -> str:
    outbox = f"--outbox {shell.quote(options.tenant)} " if options.tenant else ""
    return f"`postroom {outbox}topology --adopt {shell.quote(options.name)}`"


async def is_foreign(options: ConsumerOptions, broker: object) -> bool:
    """Return whether a consumer that this database does not know has used the group."""

    async def is_recorded() -> bool:
        return (await consumer_record(options.store, options.name)).owns_group

    if options.source != Source() or await is_recorded():
        return False
    # A peer that starts meanwhile writes the record before it subscribes.
    return _is_in_use(await _queues(options, broker, ())) and not await is_recorded()


async def _queues(
    options: ConsumerOptions, broker: object, topics: Sequence[str]
) -> Sequence[QueueStatus] | None:
    """Return None if this client cannot list them; subscribing reports an outage."""
    with suppress(BrokerError):
        if isinstance(broker, HasBacklog):
            broker.know([options.group])
            return await broker.backlog({options.group: topics})
    return None


def _is_in_use(queues: Sequence[QueueStatus] | None) -> bool:
    return any(queue.consumers or queue.was_read for queue in queues or ())


async def _changed_broker(options: ConsumerOptions, broker: object) -> Problem | None:
    """A new address may lead to the same broker, so only messages that it lacks count."""
    record = await consumer_record(options.store, options.name)
    location = declared_record(options, broker).location
    if record.broker != options.broker or record.location in {None, location}:
        return None
    if not record.owns_group or not (unhandled := await _unhandled(options, record)):
        return None
    queues = await _queues(options, broker, options.topics)
    if queues is None or any(queue.consumers or queue.delayed is None for queue in queues):
        return None  # the counts may omit some
    queued = sum(each.ready + each.out + (each.delayed or 0) + each.dead for each in queues)
    if (left := len(await options.store.unmarked(options.name, unhandled)) - queued) <= 0:
        return None
    return Problem(
        problem=f"its broker has changed from {record.location} to {location}, which lacks {left} "
        "of the sent messages that it has not handled",
        fix="let it catch up with the former URL, or run `postroom reconcile --from "
        f"{shell.quote(options.name)} --repair`; to leave them behind, run {_adopt(options)}",
    )


async def _unhandled(options: ConsumerOptions, record: ConsumerRecord) -> list[str]:
    """Return the ids of the sent messages in its database that it has neither marked nor stored."""
    store, routes, handlers = options.store, options.routes or Routes(), options.handlers
    ledger, handled = Ledger(store, store, options.name), handlers.names()

    def is_expected(row: SentRow) -> bool:
        route, topic = routes.named(row.route), handlers.matcher.prefix + row.topic
        if route is None or route.broker != options.broker or not covers(handled, row.type):
            return False
        periods = record.subscriptions_to(row.type, from_micros(row.sent_at))
        return any(matches_pattern(period.topic or "", topic) for period in periods)

    unhandled = set[str]()
    for first in (await store.sent_seqs(None))[-_PAGE * _PAGES :: _PAGE]:
        rows = filter(is_expected, await store.sent_rows(first, limit=_PAGE))
        unhandled.update(row.id for row in await ledger.owed(list(rows)))
    return sorted(unhandled)
