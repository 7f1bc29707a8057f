"""The long-running commands `relay` and `consume`."""

import asyncio
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Annotated, Any

import typer

from postroom import events
from postroom._tasks import task_group
from postroom.app import Postroom, require_own_names
from postroom.broker import ALL_TOPICS, Keeper
from postroom.cli.counters import Tally
from postroom.cli.exit_codes import CommandFailed, Exit
from postroom.cli.filters import older_than
from postroom.cli.gc_tuning import collected_seldom
from postroom.cli.inboxes import InboxSeen
from postroom.cli.loader import consumers_at
from postroom.cli.output import document, say
from postroom.cli.overview import told_unserved, unserved
from postroom.cli.runtime import (
    Json,
    common,
    examples,
    logging_to_stderr,
    opened,
    run,
    stopped_by_signals,
    ticking,
    warn_of_new_broker,
)
from postroom.consumer import Consumer
from postroom.consumer.stored import STILL_RUNNING
from postroom.errors import BrokerUnavailable, StoreError
from postroom.message import State
from postroom.relay import Relay
from postroom.store import Query, Store, inbox_route

app = typer.Typer()

_LOOK = 0.1
"""The poll interval of `--until-empty`, in seconds."""
_NOTHING_TO_SEND = (
    "note: all routes lead to consumers of this database, so there is nothing to send: "
    "`postroom consume MODULE:CONSUMER` is enough"
)

UntilEmpty = Annotated[
    bool, typer.Option("--until-empty", help="Stop when nothing is left to do now.")
]
Timeout = Annotated[
    str | None,
    typer.Option("--timeout", help="With --until-empty: give up after this time (exit code 1)."),
]
HealthAddress = Annotated[
    str | None,
    typer.Option(
        "--health", metavar="HOST:PORT", help="Answer probes there: /ready and /live, over HTTP."
    ),
]
Runs = Callable[[asyncio.Event], Awaitable[None]]
Empty = Callable[[], Awaitable[bool]]


@app.command(
    epilog=examples(
        "postroom relay",
        "postroom relay --until-empty --timeout 1m --json",
        "postroom relay --once",
        "postroom relay --health 127.0.0.1:8080",
        "POSTROOM_LOG__FORMAT=json postroom relay --name mail",
    )
)
def relay(
    context: typer.Context,
    *,
    once: Annotated[bool, typer.Option("--once", help="Do one round, then stop.")] = False,
    until_empty: UntilEmpty = False,
    timeout: Timeout = None,
    name: Annotated[
        str | None, typer.Option("--name", help="What its name begins with; a random part follows.")
    ] = None,
    health: HealthAddress = None,
    as_json: Json = False,
) -> None:
    """Send what is in the outbox, until SIGTERM or Ctrl-C; then exit with 0.

    Run as many as you like: they share the work. Log lines go to standard error.
    --until-empty does not wait for messages whose next try is due later.
    """
    if once and until_empty:
        raise CommandFailed(Exit.USAGE, "--once and --until-empty exclude each other")

    async def work() -> dict[str, Any]:
        tally = Tally()
        with logging_to_stderr(common(context).settings()) as logs:
            lasting = not (once or until_empty)
            async with (
                ticking(logs),
                opened(context, [logs, tally], patient=lasting, health=health) as postroom,
            ):
                made = postroom.relay(name=name)
                _look_at_routes(postroom)
                if once:
                    await _once(made, tally)
                else:
                    empty = _outbox_empty(postroom) if until_empty else None
                    runs = partial(postroom.run_relay, relay=made)
                    await _until(postroom, runs, empty, timeout, tally)
                left = await _left(postroom) if until_empty else {}
        done = {
            "relay": made.name,
            "sent": tally.of(events.Sent),
            "retried": tally.of(events.Retried),
            "dead": tally.of(events.Dead),
        }
        return {**done, **left}

    with collected_seldom():
        done = run(work())
    _tell(done, as_json=as_json)
    if left := told_unserved(done.get("unserved", {})):
        raise CommandFailed(Exit.WRONG, f"not empty: {'; '.join(left)}")


@app.command(
    epilog=examples(
        "postroom consume shop.shipping:consumer",
        "postroom consume shop.shipping:consumer shop.billing:consumer",
        "postroom consume shop.shipping:consumer --until-empty --timeout 30s --json",
    )
)
def consume(
    context: typer.Context,
    paths: Annotated[
        list[str], typer.Argument(metavar="MODULE:CONSUMER...", help="Where the consumers are.")
    ],
    *,
    until_empty: UntilEmpty = False,
    timeout: Timeout = None,
    health: HealthAddress = None,
    as_json: Json = False,
) -> None:
    """Run consumers until SIGTERM or Ctrl-C; then exit with 0.

    Each is a Consumer object in a module that can be imported, also from the working directory.
    What has begun is ended first, the rest goes back to the broker.
    """
    settings = common(context).settings()
    consumers = consumers_at(paths)
    require_own_names(consumers)

    async def work() -> dict[str, Any]:
        tally = Tally()
        with logging_to_stderr(settings) as logs:
            async with (
                ticking(logs),
                opened(context, [logs, tally], patient=not until_empty, health=health) as postroom,
            ):
                warn_of_new_broker(postroom, {consumer.broker for consumer in consumers})
                prepared = [await postroom.prepare(consumer) for consumer in consumers]
                empty = _queues_empty(postroom, prepared) if until_empty else None
                await _until(postroom, _all(postroom, prepared), empty, timeout, tally)
                stored = {"stored": await _stored(consumers)} if until_empty else {}
        return {
            "consumers": [consumer.name for consumer in consumers],
            "handled": tally.of(events.Committed),
            "duplicates": tally.of(events.Duplicate),
            "failed": tally.of(events.HandlerFailed),
            "dead": tally.of(events.DeadLettered),
            **stored,
        }

    _tell(run(work()), as_json=as_json)


def _look_at_routes(postroom: Postroom) -> None:
    """Warn if no route uses a broker, or if the default broker is a new, unconfigured file."""
    used = {route.broker for route in postroom.routes if not route.consumers}
    if not used:
        say(_NOTHING_TO_SEND)
    warn_of_new_broker(postroom, used)


async def _once(relay: Relay, tally: Tally) -> None:
    try:
        await relay.step()
    finally:
        await relay.leave()
    if tally.paused:
        reason = f"the broker cannot be reached or used: {tally.paused}"
        raise CommandFailed(Exit.UNREACHABLE, reason)


async def _until(
    postroom: Postroom, runs: Runs, empty: Empty | None, timeout: str | None, tally: Tally
) -> None:
    """Run until a signal arrives or, if `empty` is given, until nothing is left."""
    if timeout is not None and empty is None:
        raise CommandFailed(Exit.USAGE, "--timeout goes with --until-empty")
    limit = None if timeout is None else older_than(timeout, "--timeout").total_seconds()
    stop = asyncio.Event()
    late = False
    with stopped_by_signals(stop, postroom):
        async with task_group() as group:
            running = group.create_task(_stopping(runs, stop))
            if empty is not None:
                try:
                    async with asyncio.timeout(limit):
                        await _wait_until(empty, stop)
                except TimeoutError:
                    late = True
                stop.set()
            await running
    if late and tally.paused:
        raise CommandFailed(Exit.UNREACHABLE, f"gave up after {timeout}: {tally.paused}")
    if late:
        raise CommandFailed(Exit.WRONG, f"gave up after {timeout}: something is left")


async def _stopping(runs: Runs, stop: asyncio.Event) -> None:
    """Run, and set `stop` afterwards so that an unexpected exit also ends the wait."""
    try:
        await runs(stop)
    finally:
        stop.set()


async def _wait_until(empty: Empty, stop: asyncio.Event) -> None:
    while not stop.is_set():
        with suppress(StoreError):  # the relay or consumer reports it and retries
            if await empty():
                return
        with suppress(TimeoutError):
            async with asyncio.timeout(_LOOK):
                await stop.wait()


def _outbox_empty(postroom: Postroom) -> Empty:
    """Return an emptiness check for this relay's routes only; others might never drain."""

    async def empty() -> bool:
        return not any([await _to_do(postroom.store, route.name) for route in postroom.routes])

    return empty


async def _to_do(store: Store, route: str) -> bool:
    """Return whether a route has messages that are ready or due; later and held ones do not count.

    A row stays ready until it is settled, including while it is in flight.
    """
    ready = Query(states=(State.READY,), route=route)
    timed = (State.WAITING, State.SCHEDULED)
    due = Query(states=timed, route=route, due_before=await store.now())
    # Order matters: a due row can become ready between the two queries.
    return bool(await store.find(due, limit=1) or await store.find(ready, limit=1))


async def _left(postroom: Postroom) -> Mapping[str, Any]:
    """Return the number of waiting messages, and the unsent counts of unserved routes.

    A route is unserved if neither this relay nor any live one serves it.
    """
    stats = await postroom.desk.stats()
    served = {route.name for route in postroom.routes}
    served.update(*(relay.routes for relay in stats.relays if relay.alive))
    nobodys = unserved(stats, served)
    waiting = sum(unserved(stats, ()).values()) - sum(nobodys.values())
    return {"waiting": waiting, "unserved": dict(nobodys)}


def _queues_empty(postroom: Postroom, consumers: Sequence[Consumer]) -> Empty:
    keepers: dict[str, Keeper] = {}
    for consumer in consumers:
        broker = postroom.broker_of(consumer)
        if broker is None or consumer.broker is None:
            continue
        if not isinstance(broker, Keeper):
            raise CommandFailed(Exit.USAGE, f"{broker.name} does not tell whether a queue is empty")
        keepers[consumer.broker] = broker

    async def empty() -> bool:
        for name, keeper in keepers.items():
            if not await _nothing_for([one for one in consumers if one.broker == name], keeper):
                return False
        # Check the inboxes last: failed messages move from a queue to an inbox, never back.
        return not any([await _left_now(consumer) for consumer in consumers])

    async def surely() -> bool:
        """Check twice, because one check can miss a message that is moving between two places."""
        if not await empty():
            return False
        await asyncio.sleep(_LOOK)
        return await empty()

    return surely


async def _left_now(consumer: Consumer) -> bool:
    """Return whether the consumer has stored messages that are ready, due or being handled."""
    store = consumer.store
    if not isinstance(store, Store):
        return False
    route = inbox_route(consumer.name)
    soon = await store.now() + 2 * STILL_RUNNING.delay
    waiting = await store.find(
        Query(states=(State.WAITING,), route=route, due_before=soon), limit=100
    )
    return any(one.error == STILL_RUNNING.error for one in waiting) or await _to_do(store, route)


async def _stored(consumers: Sequence[Consumer]) -> int:
    """Return how many messages still wait in the inboxes of these consumers."""
    count = 0
    for consumer in consumers:
        if isinstance(consumer.store, Store):
            count += InboxSeen(consumer=consumer.name, stats=await consumer.store.stats()).stored
    return count


async def _nothing_for(consumers: Sequence[Consumer], broker: Keeper) -> bool:
    wanted = {(consumer.name, topic) for consumer in consumers for topic in consumer.topics}
    whole = {(consumer.name, ALL_TOPICS) for consumer in consumers}
    try:
        queues = await broker.queues()
    except BrokerUnavailable:
        return False
    ours = [queue for queue in queues if (queue.group, queue.topic) in wanted | whole]
    if any(one.mode == "broker" for one in consumers) and any(q.delayed is None for q in ours):
        return False
    # A group is listed only once it has subscribed; until then its backlog is unknown.
    listed = {(queue.group, queue.topic) for queue in ours}
    complete = all({one, (one[0], ALL_TOPICS)} & listed for one in wanted)
    return complete and not any(q.ready + q.out + (q.delayed or 0) for q in ours)


def _all(postroom: Postroom, consumers: Sequence[Consumer]) -> Runs:
    async def runs(stop: asyncio.Event) -> None:
        async with task_group() as group:
            for consumer in consumers:
                group.create_task(postroom.run_consumer(consumer, stop))

    return runs


def _tell(done: dict[str, Any], *, as_json: bool) -> None:
    if as_json:
        document(done)
    else:
        say(", ".join(f"{value} {key}" for key, value in done.items() if isinstance(value, int)))
