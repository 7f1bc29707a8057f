"""Shared setup for commands: settings, logging, an open Postroom, and signal handling."""

import asyncio
import logging
import signal
import sys
import threading
import time
from collections.abc import (
    AsyncIterator,
    Awaitable,
    Callable,
    Container,
    Coroutine,
    Iterable,
    Iterator,
    Sequence,
)
from contextlib import AsyncExitStack, asynccontextmanager, contextmanager
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from types import FrameType
from typing import Annotated

import typer

from postroom._internal.clock import aligned
from postroom._internal.logs import get_logger
from postroom._internal.tasks import in_background, unless_stopped
from postroom._internal.user_input import suggestion
from postroom.app import Postroom
from postroom.app.wiring import application_on, resources_of, runner_of
from postroom.checks.broker import missing_broker, needs_broker
from postroom.checks.finding import Finding
from postroom.cli.application import (
    application_of,
    command_settings,
    named_application,
    observers_of,
    settings_of_one,
)
from postroom.cli.confirmation import asking
from postroom.cli.exit_codes import CommandFailed, InvalidUsage, exit_code_for
from postroom.cli.loader import add_working_directory, load_consumer
from postroom.cli.output import eprint
from postroom.cli.reaper import exit_at_once
from postroom.consumer import Consumer
from postroom.drivers import MEMORY, file_of, scheme_of
from postroom.errors import SchemaMismatch, SettingsError
from postroom.events import Event, Handled, Handling, Observer
from postroom.observe.logs import LogObserver, handler
from postroom.operations.members import AnyApp, AnyConsumer
from postroom.operations.status.monitor import Monitor, configured_meter_provider
from postroom.outboxes import Outboxes
from postroom.outboxes.outboxes import sample_of
from postroom.policies.route import DEFAULT_BROKER
from postroom.process import signals
from postroom.process.loops import LoopFactory, for_databases
from postroom.settings import Settings
from postroom.store import Store

Json = Annotated[bool, typer.Option("--json", help="Print one JSON document.")]
DryRun = Annotated[
    bool, typer.Option("--dry-run", help="Print the exact count and change nothing.")
]
Yes = Annotated[bool, typer.Option("--yes", "-y", help="Do not ask for confirmation.")]

_APP = "postroom.app"
APP_IS_NAMED = "postroom.app_is_named"
"""A key of `context.meta`: whether the application is known without consumer arguments."""
ANNOUNCE_HEALTH = "postroom.announce_health"
"""A key of `context.meta`: a function that takes the place of `announce_health`."""
_TICK = 1.0
_COMMAND_LOOP = for_databases()
_TERMINATING = [kind for kind in signal.Signals if kind.name in {"SIGTERM", "SIGHUP", "SIGBREAK"}]
_DUPLICATE_WINDOW = 1.0
"""Seconds in which a second signal is ignored: `timeout` signals the process and its group."""
_SERVICES = frozenset({"run", "dev", "relay", "consume", "monitor"})
"""Commands that are not cancelled by a signal: they stop through `stopped_by_signals`."""
_NEW_BROKER = (
    "warning: no broker is configured, so a new and empty one is used, {}: if another is meant, "
    "set its URL as `broker` in postroom.toml, or in POSTROOM_BROKER"
)


@dataclass(frozen=True, slots=True, kw_only=True)
class GlobalOptions:
    """The global options."""

    config: Path | None = None
    outbox: str | None = None
    all_outboxes: bool = False
    debug: bool = False
    given: Settings | None = None
    """The settings of a framework that runs the command line, in place of a file."""
    given_store: Callable[[], Store | None] = lambda: None
    """Returns the store of those settings that the framework's consumers use."""
    program: str = "postroom"
    """How suggested commands start."""
    app_path: str | None = None
    consumers: Sequence[str | AnyConsumer] = ()
    """The consumers of a framework's settings, or their `MODULE:CONSUMER` paths."""
    app: AnyApp | None = None
    """The user's application; `global_options` imports it."""

    def settings(self) -> Settings:
        """Read the settings."""
        if self.app is not None:
            return command_settings(self.app)
        if self.given is not None and self.config is None:
            return self.given
        return Settings.load(self.config)


def examples(*lines: str) -> str:
    """Return the epilog of a command: one example per line."""
    return "\n".join(["Examples:", *(f"  $ {line}" for line in lines)])


def global_options(context: typer.Context) -> GlobalOptions:
    """Return the global options of this run, with its application."""
    options = context.find_object(GlobalOptions) or GlobalOptions()
    if options.app is not None or (options.given is not None and options.app_path is None):
        return options
    if _APP not in context.meta:
        app = named_application(options.app_path, options.config)
        context.meta[APP_IS_NAMED] = app is not None
        if app is None and options.config is None:
            # These commands need the producer's application, not that of the consumers.
            suggest_app = context.command.name not in {"reconcile", "rehearse"}
            paths = _consumer_arguments(context)
            app = application_of([load_consumer(path, suggest_app=suggest_app) for path in paths])
        context.meta[_APP] = app
    return replace(options, app=context.meta[_APP])


def _consumer_arguments(context: typer.Context) -> list[str]:
    return [path for name in ("paths", "arguments") for path in context.params.get(name) or ()]


def consumers_by_argument(
    context: typer.Context, paths: Iterable[str] | None
) -> list[tuple[str, AnyConsumer]]:
    """Return the named consumers, or else the application's, with the argument that names each."""
    options = global_options(context)
    own = (
        options.app.consumers
        if options.app is not None
        else [
            load_consumer(given) if isinstance(given, str) else given for given in options.consumers
        ]
    )
    own = list({id(consumer): consumer for consumer in own}.values())  # listed, and with tasks
    pairs: list[tuple[str, AnyConsumer]] = []
    names = [consumer.name for consumer in own]
    for path in dict.fromkeys(paths or names):
        if path in names:
            pairs += [(path, consumer) for consumer in own if consumer.name == path]
        elif own and ":" not in path:
            reason = f"the application has no consumer {path!r}"
            raise InvalidUsage(reason, fix=suggestion(path, names))
        else:
            pairs.append((path, load_consumer(path)))
    return pairs


def chosen_consumers(context: typer.Context, paths: Iterable[str] | None) -> Sequence[AnyConsumer]:
    """Return the consumers that the arguments name, or else those of the application."""
    return [consumer for _, consumer in consumers_by_argument(context, paths)]


def _application_consumers(context: typer.Context) -> list[Consumer]:
    """Return all consumers of the application; none if that would import a module."""
    options = global_options(context)
    if options.app is None and any(isinstance(given, str) for given in options.consumers):
        return []
    return [sample_of(consumer) for consumer in chosen_consumers(context, None)]


def import_paths(context: typer.Context) -> dict[str, str]:
    """Return the arguments that name the command's consumers, by the names of those."""
    pairs = consumers_by_argument(context, _consumer_arguments(context))
    return {consumer.name: path for path, consumer in pairs}


def covers_all(context: typer.Context) -> bool:
    """Return whether the settings have many outboxes, and `--outbox` chooses none of them."""
    options = global_options(context)
    return options.outbox is None and options.settings().has_many_outboxes


async def chosen_settings(context: typer.Context) -> Settings:
    """Return the settings of the one outbox that the command works on."""
    options = global_options(context)
    return await settings_of_one(options.settings(), options.outbox)


@asynccontextmanager
async def opened(
    context: typer.Context,
    observers: Iterable[Observer] = (),
    *,
    patient: bool = False,
    health: str | None = None,
    consumers: Sequence[AnyConsumer] = (),
) -> AsyncIterator[Postroom]:
    """Open the store of one outbox, and the brokers.

    If `health` is an address, health and metrics are served from the start, even while waiting for
    the database. They also cover the databases and queues of `consumers`.
    """
    if service := context.command.name in _SERVICES:
        _Interruption.uninstall()
    settings = await _starting(chosen_settings(context), service=service)
    _warn_of_memory(settings)
    try:
        app = global_options(context).app
        observers = [*observers, *observers_of(app)]
        if isinstance(app, Postroom) and not app.settings.has_many_outboxes:
            resources = resources_of(app).with_observers(
                observers, command_settings(app), patient=patient
            )
            application = application_on(resources)
        else:
            brokers = None if app is None else app.brokers
            options = global_options(context)
            # On one store, the relay and the consumers share their connections and heartbeat.
            is_shared = service and consumers and settings is options.given
            store = options.given_store() if is_shared else None
            application = Postroom(
                settings, store=store, brokers=brokers, observers=observers, patient=patient
            )
        runner_of(application).undeclared_consumers = [*map(sample_of, consumers)]
        runner_of(application).application = _application_consumers(context)
        async with _monitoring(context, application, health, consumers), AsyncExitStack() as stack:
            yield await _starting(stack.enter_async_context(application), service=service)
    except SchemaMismatch as error:
        if "store" in settings.origins:
            raise
        hint = f"no database is configured in {Path.cwd()}: is it the folder of your postroom.toml?"
        hint += " If your code creates the Postroom, pass --app MODULE:NAME"
        raise CommandFailed(exit_code_for(error), error.reason, fix=hint) from error


@asynccontextmanager
async def opened_all(
    context: typer.Context,
    observers: Iterable[Observer] = (),
    *,
    health: str | None = None,
    consumers: Sequence[AnyConsumer] = (),
) -> AsyncIterator[Outboxes]:
    """Like `opened`, for all outboxes; a failed discovery is among their `problems`."""
    if service := context.command.name in _SERVICES:
        _Interruption.uninstall()
    settings = global_options(context).settings()
    _warn_of_memory(settings)
    add_working_directory()
    app = global_options(context).app
    outboxes = Outboxes(
        settings,
        brokers=None if app is None else app.brokers,
        observers=[*observers, *observers_of(app)],
        patient=True,
    )
    async with AsyncExitStack() as stack:
        await _starting(stack.enter_async_context(outboxes), service=service)
        async with _monitoring(context, outboxes, health, consumers):
            yield outboxes


async def _starting[T](step: Awaitable[T], *, service: bool) -> T:
    """Await a step of the start; a service that is told to stop meanwhile exits with 0."""
    if not service:
        return await step
    with stopped_by_signals(stop := asyncio.Event()):
        result = await unless_stopped(step, stop)
    await asyncio.sleep(0)  # a signal at the last moment sets `stop` on the next turn of the loop
    if result is None or stop.is_set():
        raise typer.Exit
    return result


def _warn_of_memory(settings: Settings) -> None:
    brokers = {"broker": settings.broker, **settings.brokers}
    for what, url in {"store": settings.store, **brokers}.items():
        if scheme_of(url) == MEMORY:
            eprint(
                f"warning: the {what} is {MEMORY}:, which is empty at the start of every command"
            )


def is_broker_needed(postroom: AnyApp, consumers: Iterable[AnyConsumer]) -> bool:
    """Return False for an application with only tasks and local routes."""
    return needs_broker(postroom.settings, postroom.brokers, list(map(sample_of, consumers)))


def lacks_broker(postroom: AnyApp) -> Finding | None:
    """Return the finding for a database server without a configured broker."""
    if not isinstance(postroom, Postroom):
        return None  # each outbox reports it
    return missing_broker(postroom.settings, postroom.store, postroom.broker)


def warn_of_new_broker(postroom: AnyApp, used: Container[str | None]) -> None:
    """Warn if the default broker is used, is not configured, and its file does not exist yet.

    Messages would be published to or consumed from a new file, while other services use another
    broker.
    """
    path = file_of(postroom.brokers[DEFAULT_BROKER])
    named = DEFAULT_BROKER not in used or "broker" in postroom.settings.origins
    if not (named or lacks_broker(postroom)) and path is not None and not path.exists():
        eprint(_NEW_BROKER.format(path))


@contextmanager
def logging_to_stderr(settings: Settings) -> Iterator[LogObserver]:
    """Send the `postroom` log to standard error during the block, as the settings specify.

    Each line appears once, however the application configures logging, even during the block.
    """
    logger = get_logger("postroom")
    log_handler = handler(sys.stderr, style=settings.log.format)

    def is_foreign(record: logging.LogRecord) -> bool:
        return record.name.partition(".")[0] != logger.name

    def only_once(record: logging.LogRecord) -> bool:
        # Records still propagate, so that the root logger's files and error trackers get them.
        for root_handler in filter(_writes_to_console, logging.root.handlers):
            root_handler.addFilter(is_foreign)
        return not any(
            other is not log_handler and _writes_to_console(other) and record.levelno >= other.level
            for other in logger.handlers
        )

    log_handler.addFilter(only_once)
    before = logger.level
    logger.setLevel(settings.log.level.upper())
    observer = _CommandLog(logger, log_handler)
    try:
        yield observer
    finally:
        observer.flush()
        logger.removeHandler(log_handler)
        logger.setLevel(before)
        for root_handler in logging.root.handlers:
            root_handler.removeFilter(is_foreign)


class _CommandLog(LogObserver):
    """Restores the log after `dictConfig` or `fileConfig`, which disable existing loggers."""

    def __init__(self, logger: logging.Logger, log_handler: logging.Handler) -> None:
        super().__init__(logger)
        self._handler = log_handler
        self._restore()

    def __call__(self, event: Event) -> None:
        if self._logger.disabled or self._handler not in self._logger.handlers:
            self._restore()
        super().__call__(event)

    def _ignores(self, kind: type[Event]) -> bool:
        """See `Observers.emit`."""
        is_debug_only = kind in (Handling, Handled)
        return is_debug_only and self._logger.getEffectiveLevel() > logging.DEBUG

    def _tally(self, first: Event, count: int) -> bool:
        """See `Observers.emit_each`."""
        if self._logger.disabled or self._handler not in self._logger.handlers:
            self._restore()
        return super()._tally(first, count)

    def _restore(self) -> None:
        self._logger.addHandler(self._handler)
        for name, logger in logging.root.manager.loggerDict.copy().items():
            if name.partition(".")[0] == self._logger.name and isinstance(logger, logging.Logger):
                logger.disabled = False


def _writes_to_console(log_handler: logging.Handler) -> bool:
    rich_file = getattr(getattr(log_handler, "console", None), "file", None)
    return getattr(log_handler, "stream", rich_file) in (sys.stderr, sys.stdout)


@contextmanager
def stopped_by_signals(stop: asyncio.Event, postroom: AnyApp | None = None) -> Iterator[None]:
    """Set `stop` on SIGTERM or Ctrl-C and report it; a later second signal kills the process.

    The observers and the health status of `postroom` are notified before `stop` is set.
    """

    def notify(kind: signal.Signals) -> None:
        eprint(f"{kind.name}: stopping")
        if postroom is not None:
            postroom.stopping()

    with signals.stopped_by_signals(stop, notify, kill_on_repeat=True):
        yield


@asynccontextmanager
async def _monitoring(
    context: typer.Context,
    postroom: AnyApp,
    address: str | None,
    consumers: Sequence[AnyConsumer],
) -> AsyncIterator[None]:
    """Monitor a service if there is an address to serve at, or a meter provider to export to."""
    is_service = context.command.name in _SERVICES
    if not is_service or (address is None and configured_meter_provider() is None):
        yield
        return
    async with AsyncExitStack() as stack:
        interval = context.params.get("reconcile")
        with suggesting_free_port():
            monitor = Monitor(postroom, *consumers, paths=import_paths(context), reconcile=interval)
            url = await stack.enter_async_context(monitor.running(address))
        if url is not None:
            context.meta.get(ANNOUNCE_HEALTH, announce_health)(url)
        yield


@contextmanager
def suggesting_free_port() -> Iterator[None]:
    """Report a failure to serve health as an error in `--listen`."""
    try:
        yield
    except SettingsError as error:
        fix = "give --listen a free port, as in 127.0.0.1:8081, or 127.0.0.1:0 for any"
        raise InvalidUsage(error.reason, fix=fix) from error


def announce_health(url: str) -> None:
    """Print where health and metrics are served."""
    eprint(f"health: {url}/ready, {url}/live, {url}/health and {url}/metrics")


@asynccontextmanager
async def logging_summaries(observer: LogObserver) -> AsyncIterator[None]:
    """Log periodic summaries on time, even when no events arrive."""

    async def tick() -> None:
        while True:
            await asyncio.sleep(aligned(_TICK))
            observer.tick()

    async with in_background(partial(unless_stopped, tick())):
        yield


def run[T](work: Coroutine[object, object, T], loop: LoopFactory | None = _COMMAND_LOOP) -> T:
    """Run a command's work on an event loop of its own.

    Ctrl-C, SIGTERM and SIGHUP cancel it, so that it cleans up; the exit code is 128 + the signal.
    """
    interruption = _Interruption()
    try:
        if loop is None:
            return asyncio.run(interruption.watch(work))
        with asyncio.Runner(loop_factory=loop) as runner:
            return runner.run(interruption.watch(work))
    except KeyboardInterrupt:
        raise typer.Exit(128 + signal.SIGINT) from None
    except asyncio.CancelledError:
        if interruption.number is None:
            raise
        raise typer.Exit(128 + interruption.number) from None


class _Interruption:
    """A signal handler that cancels a command's work, as asyncio does on Ctrl-C."""

    def __init__(self) -> None:
        self.number: int | None = None
        self._at = 0.0
        self._task: asyncio.Task[object] | None = None

    async def watch[T](self, work: Coroutine[object, object, T]) -> T:
        """Await the work with the handler installed, where Python allows one."""
        self._task = asyncio.current_task()
        if threading.current_thread() is threading.main_thread():
            for kind in _TERMINATING:
                if signal.getsignal(kind) in (signal.SIG_DFL, exit_at_once):  # nohup ignores SIGHUP
                    signals.install(kind, self)
        try:
            return await work
        finally:
            self.uninstall()

    @classmethod
    def uninstall(cls) -> None:
        """Restore the default actions, except where another handler has taken over."""
        if threading.current_thread() is threading.main_thread():
            for kind in _TERMINATING:
                if isinstance(signal.getsignal(kind), cls):
                    signal.signal(kind, signal.SIG_DFL)

    def __call__(self, number: int, _frame: FrameType | None) -> None:
        if self.number is None and self._task is not None:
            self.number, self._at = number, time.monotonic()
            if asking.is_set():
                raise asyncio.CancelledError  # the prompt blocks the loop
            self._task.cancel()
            self._task.get_loop().call_soon_threadsafe(lambda: None)  # wakes the selector
        elif time.monotonic() - self._at > _DUPLICATE_WINDOW:
            signal.signal(number, signal.SIG_DFL)
            signals.deliver(number)
