"""Ask the databases whether a change of topology is safe, and which topics have arrived."""

import asyncio
from collections.abc import Collection, Mapping, Sequence
from contextlib import AsyncExitStack, suppress
from dataclasses import replace
from functools import partial

from postroom._internal import shell
from postroom.broker import APPLY, Broker, HasDeadLetters, HasTopology, Move, with_defaults
from postroom.checks.routes import unsent_rows
from postroom.checks.takeovers import takeover_warnings
from postroom.cli.exit_codes import InvalidUsage
from postroom.cli.output import eprint
from postroom.consumer import Consumer
from postroom.consumer.records import declared_record, with_bindings
from postroom.desk.losses import last_copies
from postroom.drivers import file_of, store_of
from postroom.errors import PostroomError, SchemaMismatch
from postroom.message import Entry, State
from postroom.operations.notices import counted
from postroom.policies.route import Routes
from postroom.settings import Settings
from postroom.store import Query, Store, inbox_route
from postroom.store.consumers import consumer_record
from postroom.store.contract import pauses_by_route

_ROWS_PER_TOPIC = 20
_ROWS_PER_STATE = 1000
_STORE_SECONDS = 5.0
_LOSS_SECONDS = 60.0
_FIX = "stop them and apply again, or pass --force if they do not use this group's topics"


async def require_stopped(
    settings: Settings, broker_name: str, broker: Broker, moves: Sequence[Move]
) -> None:
    """Raise CommandFailed if a process that is known to run still uses the old partitions."""
    if relays := await _relays(settings, broker_name):
        reason = f"cannot move {moves[0]} while relays are running: {', '.join(relays)}"
        raise InvalidUsage(reason, fix=_FIX)
    # Only the members of a partitioned group are counted reliably.
    partitioned = {move.group: move for move in moves if move.found is not None}
    for queue in (
        await broker.queues() if partitioned and isinstance(broker, HasDeadLetters) else ()
    ):
        if queue.consumers and queue.group in partitioned:
            reason = (
                f"cannot move {partitioned[queue.group]} while consumers are running "
                f"({queue.consumers})"
            )
            fix = "if the URL's `partitions` is right, stop them and apply again"
            raise InvalidUsage(reason, fix=fix)


async def require_no_retries(
    settings: Settings,
    broker_name: str,
    broker: HasTopology,
    groups: Mapping[str, Sequence[str]],
) -> None:
    """Raise CommandFailed if a relay retries messages of a topic that still needs subscriptions.

    Subscriptions are created one by one, and a retry in between would reach only some groups.
    """
    topics = {
        topic
        for group, names in groups.items()
        for topic in names
        if any(part.kind == "subscription" for part in broker.topology({group: [topic]}))
    }
    if topics and (relays := await _relays(settings, broker_name, retrying=topics)):
        reason = (
            f"relays ({', '.join(relays)}) are retrying messages for a topic without "
            "subscriptions, and groups could miss them while those are created"
        )
        fix = "stop the relays and apply again, or pass --force if the subscriptions exist by now"
        raise InvalidUsage(reason, fix=fix)


async def require_pause_after_loss(consumer: Consumer, broker: Broker) -> None:
    """Raise CommandFailed if a new queue would let later messages overtake lost ones.

    Only the consumer's own database is asked, so the losses of other producers are not seen.
    """
    name, store = consumer.name, consumer.store
    if not isinstance(broker, HasDeadLetters) or (store.path and not store.path.exists()):
        return
    lost = 0
    # The other steps report a database or a broker that cannot be read.
    with suppress(PostroomError, TimeoutError):
        async with asyncio.timeout(_LOSS_SECONDS), AsyncExitStack() as opened:
            opened.push_async_callback(store.close)
            await store.open()
            record = await consumer_record(store, name)
            is_same_group = record.fingerprint == declared_record(consumer, broker).fingerprint
            is_paused = inbox_route(name) in await pauses_by_route(store)
            if is_paused or not (is_same_group and record.handled_types()):
                return
            opened.push_async_callback(broker.close)
            await broker.open()
            with_defaults(broker).know([consumer.group])
            if not any(queue.group == consumer.group for queue in await broker.queues()):
                lost = (await last_copies(store, await store.now(), {})).counts[name]
    if lost:
        raise InvalidUsage(
            f"the queue of consumer {name} is gone, and {counted(lost, 'sent message')} did not "
            "take effect; new messages would overtake the lost ones",
            fix=f"run `postroom pause {shell.quote(name)}`, apply again, and follow "
            "docs/guides/runbook.md#lost-messages; or pass --force if their order does not matter",
        )


async def stored_topics(
    settings: Settings, groups: Collection[str], consumers: Sequence[Consumer]
) -> frozenset[str]:
    """Return the topics of a sample of the messages that these groups have not handled."""
    stores = {consumer.name: consumer.store for consumer in consumers}
    topics: set[str] = set()
    try:
        for name in sorted({group.partition("@")[0] for group in groups}):
            store = stores.get(name)
            if store is None:
                store = store_of(settings)
            async with asyncio.timeout(_STORE_SECONDS):
                topics |= await _unhandled_topics(store, name)
    except (PostroomError, TimeoutError) as error:
        reason = error.reason if isinstance(error, PostroomError) else "it did not answer"
        eprint(f"note: the inbox was not searched for topics without a handler: {reason}")
    return frozenset(topics)


async def outbox_rows(settings: Settings, store: Store | None) -> Sequence[Entry]:
    """Return a sample of the unsent rows; none if the outbox cannot be read."""
    try:
        store = store or store_of(settings)
        if (path := file_of(store)) is not None and not path.exists():
            return ()
        try:
            async with asyncio.timeout(_STORE_SECONDS):
                await store.open()
                return await unsent_rows(store, Routes(settings.routes))
        finally:
            await store.close()
    except SchemaMismatch:
        return ()  # a deployment may create the topology before the tables
    except (PostroomError, TimeoutError) as error:
        reason = error.reason if isinstance(error, PostroomError) else "it did not answer"
        eprint(f"note: the outbox was not searched for topics: {reason}")
        return ()


async def warn_of_takeovers(consumers: Sequence[Consumer], application: Sequence[Consumer]) -> None:
    """Print a warning for each handler that has moved without `postroom move`."""
    stores = {consumer.store for consumer in (*consumers, *application)}
    async with AsyncExitStack() as opened:
        usable = []
        # The other checks report a database that cannot be read.
        with suppress(PostroomError, TimeoutError):
            async with asyncio.timeout(_STORE_SECONDS):
                for store in stores:
                    if store.path is None or store.path.exists():
                        opened.push_async_callback(store.close)
                        await store.open()
                        usable.append(store)
                for finding in await takeover_warnings(usable, consumers, application):
                    eprint(f"warning: {finding.sentence()}", "yellow")


async def record_bindings(consumer: Consumer, broker: Broker) -> None:
    """Record what the consumer's group now receives; its first worker does that otherwise."""
    if consumer.source.other_than("exchanges"):
        return  # others bind it, or it has no position before its first worker
    update = partial(with_bindings, declared_record(consumer, broker))
    store = consumer.store
    if store.path is not None and not store.path.exists():
        return
    try:
        async with asyncio.timeout(_STORE_SECONDS):
            await store.open()
            await store.change_consumer(consumer.name, update)
    except SchemaMismatch:
        pass  # a deployment may create the topology before the tables
    except (PostroomError, TimeoutError) as error:
        reason = error.reason if isinstance(error, PostroomError) else "it did not answer"
        eprint(f"note: the database of {consumer.name} has not recorded its topics: {reason}")
    finally:
        await store.close()


async def adopt_group(store: Store, name: str) -> None:
    """Let the consumer's next worker take its group as it is, and record its broker."""
    try:
        await store.open()
        await store.change_consumer(
            name, lambda record, _: replace(record, owns_group=True, location=None)
        )
    finally:
        await store.close()


async def _unhandled_topics(store: Store, consumer: str) -> set[str]:
    if (path := file_of(store)) is not None and not path.exists():
        return set()
    topics: set[str] = set()
    try:
        await store.open()
        for state in (State.READY, State.WAITING, State.HELD, State.DEAD):
            query = Query(states=[state], route=inbox_route(consumer))
            entries = await store.find(query, limit=_ROWS_PER_STATE)
            topics.update(entry.message.topic for entry in entries)
    finally:
        await store.close()
    return topics


async def _awaits_topology(store: Store, topics: Collection[str]) -> bool:
    for topic in topics:
        for state in (State.WAITING, State.READY):
            entries = await store.find(Query(states=[state], topic=topic), limit=_ROWS_PER_TOPIC)
            if any(APPLY in (entry.error or "") for entry in entries):
                return True
    return False


async def _relays(
    settings: Settings, broker_name: str, *, retrying: Collection[str] = ()
) -> list[str]:
    """Return the live relays that publish to this broker; none if the outbox cannot be read.

    With `retrying`, none unless the broker has refused one of these topics as missing.
    """
    routes = {route.name for route in Routes(settings.routes) if route.broker == broker_name}
    try:
        store = store_of(settings)
        if (path := file_of(store)) is not None and not path.exists():
            return []
        await store.open()
        try:
            if retrying and not await _awaits_topology(store, retrying):
                return []
            relays = (await store.stats()).relays
        finally:
            await store.close()
    except PostroomError as error:
        eprint(f"warning: could not check for running relays: {error.reason}", "yellow")
        return []
    return [one.name for one in relays if one.alive and not routes.isdisjoint(one.routes)]
