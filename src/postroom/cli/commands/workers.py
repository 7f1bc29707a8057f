"""The long-running commands `run`, `relay` and `consume`."""

import asyncio
import sys
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager, nullcontext
from dataclasses import asdict
from functools import partial
from typing import Annotated

import typer

from postroom import events
from postroom.app import Postroom, require_unique_names
from postroom.app.wiring import runner_of
from postroom.checks.broker import require_default_broker, uses_default_broker
from postroom.cli.counters import EventCounter
from postroom.cli.event_loop import Loop, loop_factory
from postroom.cli.exit_codes import InvalidUsage
from postroom.cli.gc_tuning import raised_gc_threshold
from postroom.cli.loader import IMPORT_CONSUMERS
from postroom.cli.outbox_runs import (
    consume_outbox,
    consume_outboxes,
    empty_outbox,
    empty_outboxes,
    relay_outbox,
)
from postroom.cli.outboxes import Results, on_each
from postroom.cli.output import eprint
from postroom.cli.run_summary import (
    Summary,
    consumer_counts,
    finish,
    relay_counts,
    run_counts,
    with_outboxes,
)
from postroom.cli.run_until import RunUntil
from postroom.cli.runtime import (
    ANNOUNCE_HEALTH,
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
from postroom.cli.serving import run_consumers, run_together
from postroom.cli.single_worker import SingleWorker, handled_signals
from postroom.cli.supervisor import (
    Supervisor,
    is_shareable,
    require_shareable,
    sharing_metrics,
    worker_metrics,
)
from postroom.cli.worker_limits import WorkerLimits
from postroom.cli.worker_process import Launcher, Parent, is_command_line
from postroom.connections.handlers.tracked_threads import TrackingExecutor
from postroom.consumer import Consumer
from postroom.consumer.attempts.stopping import end_unfinished_handlers
from postroom.consumer.derived import is_local
from postroom.consumer.lifespans import within_lifespans
from postroom.drivers import MEMORY, scheme_of
from postroom.operations.members import AnyApp, AnyConsumer
from postroom.outboxes import Outboxes
from postroom.outboxes.outboxes import sample_of
from postroom.process.loops import LoopFactory, for_databases
from postroom.process.replacement import replaceable
from postroom.process.watchdog import watching_loop

app = typer.Typer()

_NOTHING_TO_SEND = (
    "note: all routes lead to consumers of this database, so there is nothing to send: "
    "`postroom consume MODULE:CONSUMER` is enough"
)
_ONLY_RELAY = (
    "note: there are no consumers, so only the relay runs: name them as MODULE:CONSUMER, "
    f"or {IMPORT_CONSUMERS}"
)
_FOR_SUPERVISOR = "127.0.0.1:0"
"""Where the only worker of a plain `run` serves the pages that its supervisor passes on."""
_NO_LIMITS = WorkerLimits()

RunConsumers = Annotated[
    list[str] | None,
    typer.Argument(metavar="MODULE:CONSUMER", help="The consumers to run; default: all of --app."),
]
EventLoop = Annotated[Loop, typer.Option("--loop", help="The event loop; auto prefers uvloop.")]
UntilEmpty = Annotated[
    bool, typer.Option("--until-empty", help="Stop when nothing is left to do now.")
]
Timeout = Annotated[
    str | None,
    typer.Option("--timeout", help="With --until-empty: give up after this time (exit code 1)."),
]
MaxMessages = Annotated[
    int | None,
    typer.Option("--max-messages", metavar="N", min=1, help="Replace a process after N messages."),
]
MaxMemory = Annotated[
    str | None,
    typer.Option("--max-memory", metavar="SIZE", help="Replace a process that uses more memory."),
]
HealthAddress = Annotated[
    str | None,
    typer.Option(
        "--listen", metavar="HOST:PORT", help="Serve /ready, /live, /health and /metrics here."
    ),
]


@app.command(
    "run",
    epilog=examples(
        "postroom --app shop:app run",
        "postroom --app shop:app run --workers 3 --listen 127.0.0.1:8080",
        "postroom run shop.billing:consumer --until-empty --timeout 1m --json",
    ),
)
def run_command(  # noqa: PLR0913 - one parameter per option
    context: typer.Context,
    paths: RunConsumers = None,
    *,
    workers: Annotated[
        int | None,
        typer.Option("--workers", metavar="N", min=1, help="Run and supervise N processes."),
    ] = None,
    unordered: Annotated[
        bool, typer.Option("--unordered", help="With --workers: let the broker reorder a key.")
    ] = False,
    max_messages: MaxMessages = None,
    max_memory: MaxMemory = None,
    until_empty: UntilEmpty = False,
    timeout: Timeout = None,
    health: HealthAddress = None,
    loop: EventLoop = Loop.AUTO,
    as_json: Json = False,
) -> None:
    """Run the relay and all consumers until SIGTERM or Ctrl-C; then exit with 0.

    --until-empty also waits for the messages that handlers put.
    --workers restarts processes that crash, and --listen covers all of them.
    """
    limits = WorkerLimits.parse(max_messages, max_memory, until_empty=until_empty)
    if single := SingleWorker.of_this_process():
        single.supervise(Launcher(paths or ()))
        return
    if parent := Parent.of_this_process():
        address = _FOR_SUPERVISOR if health and not (workers or limits.option) else None
        context.meta[ANNOUNCE_HEALTH] = parent.announce_health
        consumers = consumers_to_run(context, paths)
        serve(context, consumers, loop=loop, health=address, parent=parent, limits=limits)
        return
    if workers and until_empty:
        raise InvalidUsage("--workers and --until-empty exclude each other")
    if unordered and not workers:
        raise InvalidUsage("--unordered needs --workers")
    until, results = RunUntil(timeout, until_empty=until_empty), Results[Summary]()
    launcher = Launcher.repeating("--workers") if workers else limits.launcher()
    own_launcher = (
        Launcher(sys.orig_argv[1:]) if is_command_line() and "run" in sys.orig_argv else None
    )
    consumers = consumers_to_run(context, paths)
    if launcher:
        count = workers or 1
        done = run(
            _supervise(
                context, consumers, launcher, workers=count, health=health, unordered=unordered
            )
        )
    elif until_empty:
        factory = _handlers_loop(context, loop)
        done, results = run(_run_until_empty(context, consumers, until, health), factory)
    elif own_launcher and _needs_supervisor(context, consumers):
        _single_worker(context, consumers, health, as_json=as_json).hand_over(own_launcher)
        return
    else:
        done = serve(context, consumers, loop=loop, health=health, limits=limits)
    names = [consumer.name for consumer in consumers]
    finish({"consumers": names, **done}, results, as_json=as_json)


@app.command(
    epilog=examples(
        "postroom relay",
        "postroom relay --until-empty --timeout 1m --json",
        "postroom relay --once",
        "postroom relay --listen 127.0.0.1:8080",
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
    loop: EventLoop = Loop.AUTO,
    as_json: Json = False,
) -> None:
    """Publish the outbox until SIGTERM or Ctrl-C; then exit with 0.

    Several relays share the work. Log lines go to standard error.
    --until-empty does not wait for messages whose retry is due later.
    """
    if once and until_empty:
        raise InvalidUsage("--once and --until-empty exclude each other")
    until, counter = RunUntil(timeout, until_empty=until_empty), EventCounter()
    continuous = not (once or until_empty)
    factory = _relay_loop(context, loop)

    async def relay_one(postroom: Postroom) -> Summary:
        return await relay_outbox(postroom, until, name, once=once, until_empty=until_empty)

    async def work() -> tuple[Summary, Results[Summary]]:
        observers = [counter] if covers_all(context) else []  # one outbox has its own counter
        async with _hosting(context, (), observers, health, patient=continuous) as (host, _):
            _check_routes(host)
            with stopped_by_signals(until.stop, host):
                if isinstance(host, Postroom):
                    return await relay_one(host), Results()
                if continuous:
                    await host.run_relay(until.stop, name=name)
                    return relay_counts(counter), Results()
                results = await on_each(host, relay_one)
        return with_outboxes(relay_counts(counter), results, "waiting"), results

    with raised_gc_threshold():
        done, results = run(work(), factory)
    finish(done, results, as_json=as_json)


@app.command(
    epilog=examples(
        "postroom consume shop.shipping:consumer",
        "postroom consume shop.shipping:consumer shop.billing:consumer",
        "postroom consume shop.shipping:consumer --until-empty --timeout 30s --json",
    )
)
def consume(
    context: typer.Context,
    paths: RunConsumers = None,
    *,
    max_messages: MaxMessages = None,
    max_memory: MaxMemory = None,
    until_empty: UntilEmpty = False,
    timeout: Timeout = None,
    health: HealthAddress = None,
    loop: EventLoop = Loop.AUTO,
    as_json: Json = False,
) -> None:
    """Run consumers until SIGTERM or Ctrl-C; then exit with 0.

    Each is a Consumer or TenantConsumer in an importable module, also in the working directory.
    Running handlers finish first, and other messages return to the broker.
    """
    limits = WorkerLimits.parse(max_messages, max_memory, until_empty=until_empty)
    parent = Parent.of_this_process()
    launcher = None if parent else limits.launcher()
    global_options(context).settings()  # an error in them comes first
    consumers = consumers_to_run(context, paths)
    if not consumers:
        fix = f"name them as MODULE:CONSUMER, or {IMPORT_CONSUMERS}"
        raise InvalidUsage("there is no consumer to run", fix=fix)
    until, counter = RunUntil(timeout, until_empty=until_empty), EventCounter()
    factory = _handlers_loop(context, loop)
    if launcher:
        counts = run(_supervise(context, consumers, launcher, workers=1, health=health))
        done = consumer_counts(consumers, counter)
        relayed = relay_counts(counter).keys() - done.keys()
        done |= {key: count for key, count in counts.items() if key not in relayed}
        finish(done, Results(), as_json=as_json)
        return

    async def work() -> tuple[Summary, Results[Summary]]:
        observers = [counter, *(worker_metrics() if parent else ()), *limits.observers(parent)]
        address = None if parent else health
        async with (
            _hosting(context, consumers, observers, address, patient=not until_empty) as (
                host,
                logs,
            ),
            parent.reporting(host.health, partial(run_counts, counter))
            if parent
            else nullcontext(),
        ):
            warn_of_new_broker(host, _subscribed_brokers(host, consumers))
            async with _working(host, consumers, until.stop, parent, until_empty=until_empty):
                if isinstance(host, Postroom):
                    done = await consume_outbox(host, consumers, until, until_empty=until_empty)
                    return done, Results()
                if until_empty:
                    return await consume_outboxes(host, consumers, until, logs, counter)
                await run_consumers(host, consumers, until.stop)
        return consumer_counts(consumers, counter), Results()

    done, results = run(work(), factory)
    if parent is None:
        finish(done, results, as_json=as_json)


def _needs_supervisor(context: typer.Context, consumers: Sequence[AnyConsumer]) -> bool:
    """Return whether a time limit could end the relay, and another process can do the work."""
    scheme = scheme_of(global_options(context).settings().store)
    stores = (consumer.store for consumer in consumers if isinstance(consumer, Consumer))
    if MEMORY in (scheme, *(store.name for store in stores)):
        return False
    samples = map(sample_of, consumers)
    return any(sample.handlers.time_limits(sample.time_limit) for sample in samples)


def _single_worker(
    context: typer.Context, consumers: Sequence[AnyConsumer], health: str | None, *, as_json: bool
) -> SingleWorker:
    options = global_options(context)
    settings = options.settings()
    host = options.app or (Outboxes if settings.has_many_outboxes else Postroom)(settings)
    return SingleWorker(
        consumers=[consumer.name for consumer in consumers],
        grace=None if settings.grace is None else settings.grace.total_seconds(),
        log=asdict(settings.log),
        overlap=is_shareable(host, consumers),
        address=health,
        as_json=as_json,
        signals=handled_signals(),
    )


def _relay_loop(context: typer.Context, loop: Loop) -> LoopFactory | None:
    global_options(context)  # imports the application, which may choose a loop
    if sys.platform == "win32" and loop is Loop.AUTO:
        return for_databases()
    return loop_factory(loop)


def _handlers_loop(context: typer.Context, loop: Loop) -> LoopFactory | None:
    if sys.platform == "win32" and loop is Loop.AUTO:
        # A store from the settings imports its client only once the loop runs.
        settings = global_options(context).settings()
        urls = (settings.store, *settings.outboxes.values())
        if any(scheme_of(url).startswith(("mysql", "mariadb")) for url in urls):
            return for_databases()
    return loop_factory(loop)


def consumers_to_run(context: typer.Context, paths: list[str] | None) -> Sequence[AnyConsumer]:
    """Return the command's consumers; refuse those that cannot run together."""
    consumers = chosen_consumers(context, paths)
    require_unique_names(map(sample_of, consumers))
    _require_in_outbox(context, consumers)
    return consumers


def serve(
    context: typer.Context,
    consumers: Sequence[AnyConsumer],
    *,
    loop: Loop,
    health: str | None = None,
    parent: Parent | None = None,
    limits: WorkerLimits = _NO_LIMITS,
    setup: Callable[[AnyApp], AbstractAsyncContextManager[object]] = nullcontext,
) -> Summary:
    """Run the relay and the consumers in this process, inside `setup`, until a signal arrives."""
    counter, stop = EventCounter(), asyncio.Event()
    counts, factory = partial(run_counts, counter), _handlers_loop(context, loop)

    async def work() -> None:
        metrics = worker_metrics() if parent and not health else ()  # or its Monitor counts them
        observers = [counter, *metrics, *limits.observers(parent)]
        async with (
            _hosting(context, consumers, observers, health) as (host, _),
            parent.reporting(host.health, counts) if parent else nullcontext(),
            setup(host),
        ):
            _check_run(host, consumers)
            async with _working(host, consumers, stop, parent):
                await run_together(host, consumers, stop)

    with nullcontext() if consumers else raised_gc_threshold():
        run(work(), factory)
    return counts()


@asynccontextmanager
async def _working(
    host: AnyApp,
    consumers: Sequence[AnyConsumer],
    stop: asyncio.Event,
    parent: Parent | None = None,
    *,
    until_empty: bool = False,
) -> AsyncIterator[None]:
    """Run the worker lifespans, and set `stop` on a signal or if this process must be replaced."""
    announce = parent.announce_replacement if parent else None
    has_standby = parent.has_standby if parent else bool
    asyncio.get_running_loop().set_default_executor(TrackingExecutor(thread_name_prefix="asyncio"))
    with (
        stopped_by_signals(stop, host),
        replaceable(
            stop,
            host.stopping,
            host.settings.grace,
            announce,
            has_standby=has_standby,
            ends_by_itself=until_empty,
        ),
        watching_loop(),
    ):
        async with (
            within_lifespans(stop) if consumers else nullcontext(enter_result=True) as has_started
        ):
            if not has_started:
                raise typer.Exit
            yield
            await end_unfinished_handlers(process_exits=is_command_line())


@asynccontextmanager
async def _hosting(
    context: typer.Context,
    consumers: Sequence[AnyConsumer],
    observers: Sequence[events.Observer],
    health: str | None,
    *,
    patient: bool = True,
) -> AsyncIterator[tuple[AnyApp, events.Observer]]:
    """Open the outbox or all outboxes, with the log; yield them and the log's observer."""
    opening = opened_all if covers_all(context) else partial(opened, patient=patient)
    with logging_to_stderr(global_options(context).settings()) as logs:
        async with (
            logging_summaries(logs),
            opening(context, [logs, *observers], health=health, consumers=consumers) as host,
        ):
            yield host, logs


async def _supervise(
    context: typer.Context,
    consumers: Sequence[AnyConsumer],
    launcher: Launcher,
    *,
    workers: int,
    health: str | None,
    unordered: bool = False,
) -> Summary:
    """Run workers; this process only reads the status, for `/health` and `/metrics`."""
    with sharing_metrics(launcher) if health else nullcontext():
        async with _hosting(context, consumers, (), health) as (host, _):
            if workers > 1:
                require_shareable(host, consumers, unordered=unordered)
            overlap = is_shareable(host, consumers, unordered=unordered)
            stop, grace = asyncio.Event(), host.settings.grace
            supervisor = Supervisor(launcher, stop, grace, host.health, overlap=overlap)
            with stopped_by_signals(stop, host):
                await supervisor.run(workers)
    return supervisor.counts


async def _run_until_empty(
    context: typer.Context, consumers: Sequence[AnyConsumer], until: RunUntil, health: str | None
) -> tuple[Summary, Results[Summary]]:
    counter = EventCounter()
    async with _hosting(context, consumers, [counter], health, patient=False) as (host, logs):
        _check_run(host, consumers)
        async with _working(host, consumers, until.stop, until_empty=True):
            if isinstance(host, Postroom):
                left = await empty_outbox(host, consumers, until, counter)
                results = Results[Summary]()
            else:
                left, results = await empty_outboxes(host, consumers, until, logs, counter)
    return {**run_counts(counter), **left}, results


def _subscribed_brokers(host: AnyApp, consumers: Sequence[AnyConsumer]) -> set[str | None]:
    """Return the brokers of the consumers that local routes do not fully serve."""
    samples = (sample_of(consumer).within(host.routes) for consumer in consumers)
    return {sample.broker for sample in samples if sample.broker and not is_local(sample)}


def _check_run(host: AnyApp, consumers: Sequence[AnyConsumer]) -> None:
    if not consumers:
        eprint(_ONLY_RELAY)
        _require_broker(host)
    used = _subscribed_brokers(host, consumers)
    # With only local consumers, the implicit route `default` is no sign that a broker is meant.
    routes = host.settings.routes if consumers and not used else host.routes
    warn_of_new_broker(host, used | {route.broker for route in routes if route.uses_broker})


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
            raise InvalidUsage(reason, fix="leave out --outbox")


def _check_routes(postroom: AnyApp) -> None:
    """Warn if no route uses a broker, or if the default broker is a new, unconfigured file."""
    used = {route.broker for route in postroom.routes if route.uses_broker}
    if not used:
        eprint(_NOTHING_TO_SEND)
    _require_broker(postroom)
    warn_of_new_broker(postroom, used)


def _require_broker(host: AnyApp) -> None:
    """Refuse a process that only relays, if its messages would have nowhere to go."""
    if isinstance(host, Postroom) and uses_default_broker(
        host.settings, runner_of(host).application
    ):
        require_default_broker(host.settings, host.store, host.broker)
