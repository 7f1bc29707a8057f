"""The long-running commands `relay` and `consume`."""

import asyncio
from collections.abc import Sequence
from functools import partial
from typing import Annotated, Any

import typer

from postroom import events
from postroom._internal.tasks import task_group
from postroom.app import Postroom, require_unique_names
from postroom.cli.counters import EventCounter
from postroom.cli.event_loop import Loop, loop_factory
from postroom.cli.exit_codes import CommandFailed, Exit
from postroom.cli.gc_tuning import raised_gc_threshold
from postroom.cli.outboxes import Results, on_each, on_member
from postroom.cli.output import eprint, print_json
from postroom.cli.run_until import Runner, RunUntil
from postroom.cli.runtime import (
    Json,
    chosen_consumers,
    covers_all,
    examples,
    global_options,
    logging_summaries,
    logging_to_stderr,
    opened,
    opened_all,
    run,
    stopped_by_signals,
    warn_of_new_broker,
)
from postroom.consumer import Consumer
from postroom.operations.members import AnyConsumer, belonging_to, for_outbox
from postroom.operations.status.draining import (
    count_stored,
    outbox_empty,
    queues_empty,
    remaining,
)
from postroom.operations.status.health import unserved_problems
from postroom.outboxes import Outboxes
from postroom.outboxes.member import unnamed_member
from postroom.outboxes.outboxes import sample_of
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
Summary = dict[str, Any]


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
    until, counter = RunUntil(timeout, until_empty=until_empty), EventCounter()
    continuous = not (once or until_empty)

    async def relay_one(postroom: Postroom) -> Summary:
        return await _relay(postroom, until, name, once=once, until_empty=until_empty)

    async def work() -> tuple[Summary, Results[Summary]]:
        with logging_to_stderr(global_options(context).settings()) as logs:
            async with logging_summaries(logs):
                if not covers_all(context):
                    async with opened(
                        context, [logs], patient=continuous, health=health
                    ) as postroom:
                        _check_routes(postroom)
                        with stopped_by_signals(until.stop, postroom):
                            return await relay_one(postroom), Results()
                async with opened_all(context, [logs, counter], health=health) as outboxes:
                    _check_routes(outboxes)
                    with stopped_by_signals(until.stop, outboxes):
                        if continuous:
                            await outboxes.run_relay(until.stop, name=name)
                            return _relay_counts(counter), Results()
                        results = await on_each(outboxes, relay_one)
        return _with_outboxes(_relay_counts(counter), results, "waiting"), results

    with raised_gc_threshold():
        done, results = run(work())
    _print_summary(done, as_json=as_json)
    for outbox, one in results.done.items():
        if failure := _unserved(one):
            results.failed[outbox] = failure
    results.exit_if_failed()
    if failure := _unserved(done):
        raise failure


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
        list[str] | None,
        typer.Argument(
            metavar="MODULE:CONSUMER", help="The consumers to run; default: all of --app."
        ),
    ] = None,
    *,
    until_empty: UntilEmpty = False,
    timeout: Timeout = None,
    health: HealthAddress = None,
    loop: Annotated[
        Loop, typer.Option("--loop", help="The event loop; auto prefers uvloop.")
    ] = Loop.AUTO,
    as_json: Json = False,
) -> None:
    """Run consumers until SIGTERM or Ctrl-C; then exit with 0.

    Each is a Consumer or TenantConsumer in an importable module, also in the working directory.
    Running handlers finish first, and other messages return to the broker.
    """
    settings = global_options(context).settings()
    consumers = chosen_consumers(context, paths)
    if not consumers:
        fix = "name MODULE:CONSUMER, or give --app a module that imports your consumers"
        raise CommandFailed(Exit.USAGE, "there is no consumer to run", fix=fix)
    require_unique_names(map(sample_of, consumers))
    until, counter = RunUntil(timeout, until_empty=until_empty), EventCounter()
    _require_in_outbox(context, consumers)
    factory = loop_factory(loop)

    async def work() -> tuple[Summary, Results[Summary]]:
        many = covers_all(context)
        opening = opened_all if many else partial(opened, patient=not until_empty)
        with logging_to_stderr(settings) as logs:
            async with (
                logging_summaries(logs),
                opening(context, [logs, counter], health=health, consumers=consumers) as host,
            ):
                warn_of_new_broker(host, {consumer.broker for consumer in consumers})
                with stopped_by_signals(until.stop, host):
                    if isinstance(host, Postroom):
                        return await _consume(
                            host, consumers, until, until_empty=until_empty
                        ), Results()
                    if until_empty:
                        return await _drain_all(host, consumers, until, logs, counter)
                    async with task_group() as group:
                        for consumer in consumers:
                            group.create_task(host.run_consumer(consumer, until.stop))
        return _consumer_counts(consumers, counter), Results()

    done, results = run(work(), factory)
    _print_summary(done, as_json=as_json)
    results.exit_if_failed()


async def _relay(
    postroom: Postroom, until: RunUntil, name: str | None, *, once: bool, until_empty: bool
) -> Summary:
    counter, instance = EventCounter(), postroom.relay(name=name)
    with postroom.observing(counter):
        if once:
            await _once(instance, counter)
        else:
            empty = outbox_empty(postroom) if until_empty else None
            await until.run(partial(postroom.run_relay, relay=instance), empty, counter)
    done = {"relay": instance.name, **_relay_counts(counter)}
    if until_empty:
        done["waiting"], done["unserved"] = await remaining(postroom)
    return done


def _relay_counts(counter: EventCounter) -> Summary:
    return {
        "sent": counter.count(events.Sent),
        "retried": counter.count(events.Retried),
        "dead": counter.count(events.Dead),
    }


def _unserved(done: Summary) -> CommandFailed | None:
    left = [finding.sentence() for finding in unserved_problems(done.get("unserved", {}))]
    return CommandFailed(Exit.PROBLEM, f"not empty: {'; '.join(left)}") if left else None


async def _consume(
    postroom: Postroom, consumers: Sequence[AnyConsumer], until: RunUntil, *, until_empty: bool
) -> Summary:
    counter = EventCounter()
    prepared = for_outbox(postroom, consumers)
    if until_empty:  # otherwise `run_consumer` does it, where a stop ends the wait for a database
        prepared = [await postroom.prepare(consumer) for consumer in prepared]
    empty = queues_empty(postroom, prepared) if until_empty else None
    with postroom.observing(counter):
        await until.run(_consumers_runner(postroom, prepared), empty, counter)
    stored = {"stored": await count_stored(prepared)} if until_empty else {}
    return {**_consumer_counts(consumers, counter), **stored}


async def _drain_all(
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
        return await _consume(postroom, given, until, until_empty=True) if given else {}

    results, rest = await asyncio.gather(
        on_each(outboxes, drain, [name for name in outboxes if own(name)]),
        on_member(unnamed_member(outboxes.settings, outboxes.brokers, [logs, counter]), drain),
    )
    done = _with_outboxes({**_consumer_counts(consumers, counter), "stored": 0}, results, "stored")
    if isinstance(rest, CommandFailed):
        results.others.append(rest)
    else:
        done["stored"] += rest.get("stored", 0)
    return done, results


def _consumer_counts(consumers: Sequence[AnyConsumer], counter: EventCounter) -> Summary:
    return {
        "consumers": [consumer.name for consumer in consumers],
        "handled": counter.count(events.Committed),
        "duplicates": counter.count(events.Duplicate),
        "failed": counter.count(events.HandlerFailed),
        "dead": counter.count(events.DeadLettered),
    }


def _with_outboxes(totals: Summary, results: Results[Summary], summed: str) -> Summary:
    """Add each outbox's summary, and the sum of one of their keys."""
    counts = [one[summed] for one in results.done.values() if summed in one]
    return {
        **totals,
        **({summed: sum(counts)} if counts else {}),
        "outboxes": results.document(dict),
    }


def _require_in_outbox(context: typer.Context, consumers: Sequence[AnyConsumer]) -> None:
    """Refuse the consumer of another outbox, whose events would get the wrong name."""
    chosen = global_options(context)
    if chosen.outbox is None or not (settings := chosen.settings()).outboxes:
        return
    outboxes = Outboxes(settings, observers=())
    for one in consumers:
        home = outboxes.name_of(one.store) if isinstance(one, Consumer) else None
        if home not in {None, chosen.outbox}:
            reason = f"consumer {one.name!r} has its inbox in outbox {home}, not in {chosen.outbox}"
            raise CommandFailed(Exit.USAGE, reason, fix="leave out --outbox")


def _check_routes(postroom: Postroom | Outboxes) -> None:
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


def _consumers_runner(postroom: Postroom, consumers: Sequence[Consumer]) -> Runner:
    async def runner(stop: asyncio.Event) -> None:
        async with task_group() as group:
            for consumer in consumers:
                group.create_task(postroom.run_consumer(consumer, stop))

    return runner


def _print_summary(done: Summary, *, as_json: bool) -> None:
    if as_json:
        print_json(done)
    else:
        eprint(", ".join(f"{value} {key}" for key, value in done.items() if isinstance(value, int)))
