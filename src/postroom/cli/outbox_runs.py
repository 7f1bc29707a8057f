"""Run the relay and consumers of each outbox, optionally until nothing is left."""

import asyncio
from collections.abc import Sequence
from dataclasses import replace
from functools import partial

from postroom import events
from postroom.app import Postroom
from postroom.cli.counters import EventCounter
from postroom.cli.exit_codes import CommandFailed, Exit
from postroom.cli.outboxes import Results, on_each, on_member
from postroom.cli.run_summary import (
    Summary,
    consumer_counts,
    left_paused,
    relay_counts,
    with_outboxes,
)
from postroom.cli.run_until import RunUntil
from postroom.cli.serving import AllSubscribed, run_consumers, run_together
from postroom.consumer import Consumer
from postroom.consumer.scheduler import Scheduler
from postroom.events.observers import Observers
from postroom.operations.members import AnyConsumer, belonging_to, for_outbox
from postroom.operations.status.draining import (
    Empty,
    count_stored,
    outbox_empty,
    paused_consumers,
    paused_routes,
    queues_empty,
    remaining,
)
from postroom.outboxes import Outboxes
from postroom.outboxes.member import unnamed_member
from postroom.relay import Relay


async def relay_outbox(
    postroom: Postroom, until: RunUntil, name: str | None, *, once: bool, until_empty: bool
) -> Summary:
    """Run one outbox's relay, and return its summary."""
    counter, instance = EventCounter(), postroom.relay(name=name)
    with postroom.observing(counter):
        if once:
            await _once(instance, counter)
        else:
            empty = outbox_empty(postroom) if until_empty else None
            await until.run(partial(postroom.run_relay, relay=instance), empty, counter)
    done = {"relay": instance.name, **relay_counts(counter)}
    if until_empty:
        done["waiting"], done["unserved"] = await remaining(postroom)
        done |= left_paused(await paused_routes(postroom))
    return done


async def consume_outbox(
    postroom: Postroom, consumers: Sequence[AnyConsumer], until: RunUntil, *, until_empty: bool
) -> Summary:
    """Run one outbox's consumers, and return their summary."""
    counter = EventCounter()
    prepared = for_outbox(postroom, consumers)
    if until_empty:  # otherwise `run_consumer` does it, where a stop ends the wait for a database
        prepared = [await _prepare_to_empty(postroom, consumer) for consumer in prepared]
    subscribed = AllSubscribed(postroom, prepared)
    empty = (
        _after_subscribing(subscribed, queues_empty(postroom, prepared)) if until_empty else None
    )
    with postroom.observing(counter), postroom.observing(subscribed):
        await until.run(partial(run_consumers, postroom, prepared), empty, counter)
    done = consumer_counts(consumers, counter)
    if until_empty:
        done["stored"] = await count_stored(prepared)
        done |= left_paused(await paused_consumers(postroom, prepared))
    return done


async def _prepare_to_empty(postroom: Postroom, consumer: Consumer) -> Consumer:
    """Put the ticks that are due now, and no later ones, which could keep it busy for ever."""
    prepared = await postroom.prepare(consumer)
    if not prepared.handlers.tasks:
        return prepared
    await Scheduler(prepared, Observers(prepared.observers)).catch_up()
    return replace(prepared, handlers=prepared.handlers.without_ticks())


def _after_subscribing(subscribed: asyncio.Event, empty: Empty) -> Empty:
    """Wait for the checks of a subscription: a queue may be empty because it gets nothing."""

    async def check() -> bool:
        return await empty() and subscribed.is_set()

    return check


async def consume_outboxes(
    outboxes: Outboxes,
    consumers: Sequence[AnyConsumer],
    until: RunUntil,
    logs: events.Observer,
    counter: EventCounter,
) -> tuple[Summary, Results[Summary]]:
    """Run each outbox's consumers until they are done, and also those of no outbox."""

    def own(name: str | None) -> Sequence[AnyConsumer]:
        return belonging_to(outboxes, name, consumers)

    async def drain(postroom: Postroom) -> Summary:
        given = own(postroom.name)
        return await consume_outbox(postroom, given, until, until_empty=True) if given else {}

    results, rest = await asyncio.gather(
        on_each(outboxes, drain, [name for name in outboxes if own(name)]),
        on_member(unnamed_member(outboxes.settings, outboxes.brokers, [logs, counter]), drain),
    )
    done = with_outboxes({**consumer_counts(consumers, counter), "stored": 0}, results, "stored")
    if isinstance(rest, CommandFailed):
        results.others.append(rest)
    else:
        done["stored"] += rest.get("stored", 0)
        done |= _only(rest, "paused")
    return done, results


async def empty_outbox(
    postroom: Postroom, consumers: Sequence[AnyConsumer], until: RunUntil, counter: EventCounter
) -> Summary:
    """Run until the outbox and the queues are empty at the same time; return what is left."""
    own = for_outbox(postroom, consumers)
    prepared = [await _prepare_to_empty(postroom, consumer) for consumer in own]
    all_sent, all_handled = outbox_empty(postroom), queues_empty(postroom, prepared)
    last_progress = _progress(counter)

    async def empty() -> bool:
        nonlocal last_progress
        if last_progress != _progress(counter):  # no query is needed while messages move
            last_progress = _progress(counter)
            return False
        # A handler's message can pass through the outbox between two of the checks.
        idle = await all_sent() and await all_handled() and await all_sent()
        return idle and _progress(counter) == last_progress

    subscribed = AllSubscribed(postroom, prepared)
    runner = partial(run_together, postroom, prepared)
    with postroom.observing(subscribed):
        await until.run(runner, _after_subscribing(subscribed, empty), counter)
    waiting, unserved = await remaining(postroom)
    pauses = [*await paused_routes(postroom), *await paused_consumers(postroom, prepared)]
    left = {"stored": await count_stored(prepared), "waiting": waiting, "unserved": unserved}
    return left | left_paused(pauses)


async def empty_outboxes(
    outboxes: Outboxes,
    consumers: Sequence[AnyConsumer],
    until: RunUntil,
    logs: events.Observer,
    counter: EventCounter,
) -> tuple[Summary, Results[Summary]]:
    """Consume and relay in turn until nothing moves: any outbox may send to any other."""

    async def send(postroom: Postroom) -> Summary:
        done = await relay_outbox(postroom, until, None, once=False, until_empty=True)
        return _only(done, "waiting", "unserved", "paused")

    while True:
        before, is_last = _progress(counter), until.is_over
        consumed, inboxes = await consume_outboxes(outboxes, consumers, until, logs, counter)
        results = await on_each(outboxes, send)
        if is_last or _progress(counter) == before:
            break
    results.failed |= inboxes.failed
    results.others = inboxes.others  # includes the failures of the discovery
    for name, summary in results.done.items():
        if paused := inboxes.done.get(name, {}).get("paused"):
            summary.setdefault("paused", []).extend(paused)
    totals = {**_only(consumed, "stored", "paused"), "waiting": 0}
    return with_outboxes(totals, results, "waiting"), results


def _only(summary: Summary, *keys: str) -> Summary:
    return {key: summary[key] for key in keys if key in summary}


async def _once(relay: Relay, counter: EventCounter) -> None:
    try:
        await relay.step()
    finally:
        await relay.leave()
    if counter.paused:
        reason = f"the broker cannot be reached or used: {counter.paused}"
        raise CommandFailed(Exit.UNREACHABLE, reason)


def _progress(counter: EventCounter) -> int:
    return counter.count(events.Sent) + counter.count(events.Committed)
