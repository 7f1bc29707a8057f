"""The long-running commands `relay` and `consume`."""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Annotated, Any

import typer

from postroom import events
from postroom._tasks import task_group
from postroom.app import Postroom, require_unique_names
from postroom.cli.counters import EventCounter
from postroom.cli.exit_codes import CommandFailed, Exit
from postroom.cli.filters import parse_duration
from postroom.cli.gc_tuning import raised_gc_threshold
from postroom.cli.loader import load_consumers
from postroom.cli.output import eprint, print_json
from postroom.cli.runtime import (
    Json,
    examples,
    global_options,
    logging_summaries,
    logging_to_stderr,
    opened,
    run,
    stopped_by_signals,
    warn_of_new_broker,
)
from postroom.consumer import Consumer
from postroom.errors import StoreError
from postroom.operations.draining import (
    POLL_INTERVAL,
    Empty,
    count_stored,
    outbox_empty,
    queues_empty,
    remaining,
)
from postroom.operations.status import unserved_problems
from postroom.relay import Relay

app = typer.Typer()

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
        "--health", metavar="HOST:PORT", help="Serve /ready, /live, /health and /metrics here."
    ),
]
Runner = Callable[[asyncio.Event], Awaitable[None]]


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
        str | None, typer.Option("--name", help="The prefix of its name; a random suffix is added.")
    ] = None,
    health: HealthAddress = None,
    as_json: Json = False,
) -> None:
    """Publish the outbox until SIGTERM or Ctrl-C; then exit with 0.

    Several relays share the work. Log lines go to standard error.
    --until-empty does not wait for messages whose retry is due later.
    """
    if once and until_empty:
        raise CommandFailed(Exit.USAGE, "--once and --until-empty exclude each other")

    async def work() -> dict[str, Any]:
        counter = EventCounter()
        with logging_to_stderr(global_options(context).settings()) as logs:
            continuous = not (once or until_empty)
            async with (
                logging_summaries(logs),
                opened(context, [logs, counter], patient=continuous, health=health) as postroom,
            ):
                instance = postroom.relay(name=name)
                _check_routes(postroom)
                if once:
                    await _once(instance, counter)
                else:
                    empty = outbox_empty(postroom) if until_empty else None
                    runner = partial(postroom.run_relay, relay=instance)
                    await _run_until(postroom, runner, empty, timeout, counter)
                left = {}
                if until_empty:
                    waiting, unserved = await remaining(postroom)
                    left = {"waiting": waiting, "unserved": unserved}
        done = {
            "relay": instance.name,
            "sent": counter.count(events.Sent),
            "retried": counter.count(events.Retried),
            "dead": counter.count(events.Dead),
        }
        return {**done, **left}

    with raised_gc_threshold():
        done = run(work())
    _print_summary(done, as_json=as_json)
    if left := unserved_problems(done.get("unserved", {})):
        raise CommandFailed(Exit.PROBLEM, f"not empty: {'; '.join(left)}")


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
        list[str], typer.Argument(metavar="MODULE:CONSUMER...", help="The consumers to run.")
    ],
    *,
    until_empty: UntilEmpty = False,
    timeout: Timeout = None,
    health: HealthAddress = None,
    as_json: Json = False,
) -> None:
    """Run consumers until SIGTERM or Ctrl-C; then exit with 0.

    Each is a Consumer object in a module that can be imported, also from the working directory.
    Running handlers finish first, and other messages return to the broker.
    """
    settings = global_options(context).settings()
    consumers = load_consumers(paths)
    require_unique_names(consumers)

    async def work() -> dict[str, Any]:
        counter = EventCounter()
        with logging_to_stderr(settings) as logs:
            async with (
                logging_summaries(logs),
                opened(
                    context,
                    [logs, counter],
                    patient=not until_empty,
                    health=health,
                    consumers=consumers,
                ) as postroom,
            ):
                warn_of_new_broker(postroom, {consumer.broker for consumer in consumers})
                prepared = [await postroom.prepare(consumer) for consumer in consumers]
                empty = queues_empty(postroom, prepared) if until_empty else None
                await _run_until(
                    postroom, _consumers_runner(postroom, prepared), empty, timeout, counter
                )
                stored = {"stored": await count_stored(consumers)} if until_empty else {}
        return {
            "consumers": [consumer.name for consumer in consumers],
            "handled": counter.count(events.Committed),
            "duplicates": counter.count(events.Duplicate),
            "failed": counter.count(events.HandlerFailed),
            "dead": counter.count(events.DeadLettered),
            **stored,
        }

    _print_summary(run(work()), as_json=as_json)


def _check_routes(postroom: Postroom) -> None:
    """Warn if no route uses a broker, or if the default broker is a new, unconfigured file."""
    used = {route.broker for route in postroom.routes if route.uses_broker}
    if not used:
        eprint(_NOTHING_TO_SEND)
    warn_of_new_broker(postroom, used)


async def _once(relay: Relay, counter: EventCounter) -> None:
    try:
        await relay.step()
    finally:
        await relay.leave()
    if counter.paused:
        reason = f"the broker cannot be reached or used: {counter.paused}"
        raise CommandFailed(Exit.UNREACHABLE, reason)


async def _run_until(
    postroom: Postroom,
    runner: Runner,
    empty: Empty | None,
    timeout: str | None,
    counter: EventCounter,
) -> None:
    """Run until a signal arrives or, if `empty` is given, until nothing is left."""
    if timeout is not None and empty is None:
        raise CommandFailed(Exit.USAGE, "--timeout needs --until-empty")
    limit = None if timeout is None else parse_duration(timeout, "--timeout").total_seconds()
    stop = asyncio.Event()
    timed_out = False
    with stopped_by_signals(stop, postroom):
        async with task_group() as group:
            running = group.create_task(_run_then_stop(runner, stop))
            if empty is not None:
                try:
                    async with asyncio.timeout(limit):
                        await _wait_until(empty, stop)
                except TimeoutError:
                    timed_out = True
                stop.set()
            await running
    if timed_out and counter.paused:
        raise CommandFailed(Exit.UNREACHABLE, f"gave up after {timeout}: {counter.paused}")
    if timed_out:
        raise CommandFailed(Exit.PROBLEM, f"gave up after {timeout}: messages are left")


async def _run_then_stop(runner: Runner, stop: asyncio.Event) -> None:
    """Run, and set `stop` afterwards so that an unexpected exit also ends the wait."""
    try:
        await runner(stop)
    finally:
        stop.set()


async def _wait_until(empty: Empty, stop: asyncio.Event) -> None:
    while not stop.is_set():
        with suppress(StoreError):  # the relay or consumer reports it and retries
            if await empty():
                return
        with suppress(TimeoutError):
            async with asyncio.timeout(POLL_INTERVAL):
                await stop.wait()


def _consumers_runner(postroom: Postroom, consumers: Sequence[Consumer]) -> Runner:
    async def runner(stop: asyncio.Event) -> None:
        async with task_group() as group:
            for consumer in consumers:
                group.create_task(postroom.run_consumer(consumer, stop))

    return runner


def _print_summary(done: dict[str, Any], *, as_json: bool) -> None:
    if as_json:
        print_json(done)
    else:
        eprint(", ".join(f"{value} {key}" for key, value in done.items() if isinstance(value, int)))
