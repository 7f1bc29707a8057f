"""Keep the workers of `postroom run --workers N` running, and merge their health and metrics.

A worker that exits is restarted after 0.25 seconds, and repeated crashes double that delay up to 30
seconds. If a worker freezes, `/ready` and `/health` fail after 5 seconds, and `/live` after 30. If
a worker reaches a limit while two of its old processes still run, it logs a warning and keeps
working until one of them exits.

With `--workers` or a limit, the supervisor imports the application, because it reports the
database's status even while no worker runs.

A general process manager cannot do this job: it would not start a worker's successor while the old
process finishes its handlers, nor serve the health and metrics of all workers on one port.
"""

import asyncio
import math
import os
import signal
import time
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from datetime import timedelta
from importlib.util import find_spec
from tempfile import TemporaryDirectory

from postroom._internal.logs import get_logger
from postroom._internal.tasks import task_group, unless_stopped
from postroom.broker import with_defaults
from postroom.cli.counters import EventCounter
from postroom.cli.exit_codes import CommandFailed, Exit, InvalidUsage
from postroom.cli.run_summary import run_counts
from postroom.cli.worker_process import Launcher, Process, WorkerProcess
from postroom.consumer import Consumer
from postroom.consumer.derived import introduce_consumer
from postroom.drivers import MEMORY
from postroom.events import Observer
from postroom.observe.health import Health, Report
from postroom.observe.metrics import EventMetrics
from postroom.operations.members import AnyApp, AnyConsumer, outboxes_of
from postroom.operations.status.monitor import configured_meter_provider
from postroom.outboxes.outboxes import sample_of
from postroom.policies.retry import Backoff
from postroom.process.replacement import SHUTDOWN

_LOG = get_logger("postroom.supervisor")
_METRICS_DIRECTORY = "PROMETHEUS_MULTIPROC_DIR"
_RESTART = Backoff(initial=timedelta(seconds=0.25), maximum=timedelta(seconds=30))
_EXPORT_INTERVAL = 5.0
_STABLE = 30.0
"""Seconds for which a worker must run to reset its backoff."""
_REPLACE_INTERVAL = 1.0
"""The least time in seconds from the start of a worker to that of its replacement."""
_REPLACE_TIMEOUT = 30.0
"""Seconds for which a worker counts as ready while its replacement starts."""
_MAX_OVERLAP = 3
"""The most processes for one worker, including replaced ones whose handlers still run."""
_START_ERRORS = (Exit.USAGE, Exit.UNREACHABLE, Exit.BUG)
_WINDOWS_CTRL_C = 0xC000_013A
_STOPPED = (
    0,
    -signal.SIGTERM,
    -signal.SIGINT,
    128 + signal.SIGTERM,
    128 + signal.SIGINT,
    _WINDOWS_CTRL_C,
)
"""The exit codes after a stop request, also of a worker that was still starting."""
_ORDER_FIXES = {
    "redis": "remove single_active_consumer=false",
    "amqp": "use queues without single_active_consumer=false",
    "servicebus": "use subscriptions without sessions=false",
    "sqs": "use FIFO queues, without fifo=false",
}


class Supervisor:
    """Restarts every worker that exits or asks for its replacement, until `stop` is set."""

    def __init__(
        self,
        launcher: Launcher,
        stop: asyncio.Event,
        grace: timedelta | None,
        health: Health,
        *,
        overlap: bool,
    ) -> None:
        """With `overlap`, a replacement starts while its predecessor finishes its handlers."""
        self._health = health
        self.counts = Counter[str](**run_counts(EventCounter()), restarts=0, replacements=0)
        """The last two, and the sums of what the ended workers last reported."""
        self._launcher = launcher
        self._stop = stop
        self._timeout = None if grace is None else grace.total_seconds() + SHUTDOWN
        self._max_processes = _MAX_OVERLAP if overlap else 1
        self._workers: dict[int, WorkerProcess] = {}
        self._replaced_at: dict[int, float] = {}
        self._was_ready = False
        self._failures: list[CommandFailed] = []

    async def run(self, count: int) -> None:
        """Run that many workers; raises CommandFailed if they cannot start or stop."""
        with self._health.including(self._reports):
            async with task_group() as group:
                for number in range(1, count + 1):
                    group.create_task(self._keep_running(number, group))
        if self._failures:
            raise self._failures[0]

    def health_url(self) -> str | None:
        """Return where a running worker serves its health, if one does."""
        running = (one for one in self._workers.values() if one.process.returncode is None)
        return next((worker.health_url for worker in running), None)

    def forward(self, number: int, _frame: object) -> None:
        """Pass a signal on to the workers."""
        for worker in self._workers.values():
            if worker.last_report is not None:  # until then, the signal could end it
                worker.send_signal(number)

    def _reports(self) -> Mapping[str, Report]:
        """Return the health of the workers, by name."""
        workers = self._workers.copy()
        return {
            _name(number, worker): self._report(number, worker)
            for number, worker in workers.items()
        }

    def _report(self, number: int, worker: WorkerProcess) -> Report:
        """A routine replacement must not make the probes fail."""
        replaced_at = self._replaced_at.get(number, -math.inf)
        is_recent = time.monotonic() - replaced_at < _REPLACE_TIMEOUT
        if is_recent and (worker.is_replaced.is_set() or not worker.was_ready):
            warnings = ("a replacement is starting",)
            return Report(parts={"process": ()}, stopping=False, live=True, warnings=warnings)
        return worker.report()

    async def _keep_running(self, number: int, group: asyncio.TaskGroup) -> None:
        crashes = 0
        runs: set[asyncio.Task[None]] = set()
        processes: list[Process] = []
        while not self._stop.is_set():
            started_at = time.monotonic()
            started = asyncio.Future[WorkerProcess]()
            predecessors = [old.pid for old in processes if old.returncode is None]
            run = group.create_task(self._run_once(number, started, predecessors))
            worker = await started
            processes = [old for old in (*processes, worker.process) if old.returncode is None]
            replaced = group.create_task(worker.is_replaced.wait())
            await asyncio.wait((run, replaced), return_when=asyncio.FIRST_COMPLETED)
            replaced.cancel()
            uptime = time.monotonic() - started_at
            if self._stop.is_set():
                return
            if worker.is_replaced.is_set():
                self._was_ready = True
                self._replaced_at[number] = time.monotonic()
                _LOG.info("%s is being replaced", _name(number, worker))
                runs = {task for task in (*runs, run) if not task.done()}
                if len(runs) >= self._max_processes:
                    await asyncio.wait(runs, return_when=asyncio.FIRST_COMPLETED)
                await self._wait(started_at + _REPLACE_INTERVAL - time.monotonic(), "replacements")
                continue
            self._replaced_at.pop(number, None)
            ending = f"{_name(number, worker)} {worker.outcome()}"
            if self._cannot_start(worker):
                code = worker.process.returncode
                exit_code = Exit(code) if code in _START_ERRORS else Exit.BUG
                reason = f"the workers cannot start: {ending}"
                self._failures.append(CommandFailed(exit_code, reason, fix="see its error above"))
                self._stop.set()
                return
            crashes = crashes + 1 if uptime < _STABLE else 1
            delay = _RESTART.delay(crashes).total_seconds()
            _LOG.warning("%s; restarting it in %.1f s", ending, delay)
            self._health.note_restart()
            await self._wait(delay, "restarts")

    async def _wait(self, seconds: float, counter: str) -> None:
        """Wait before the next start, and count it unless a stop prevents it."""
        await unless_stopped(asyncio.sleep(seconds), self._stop)
        self.counts[counter] += not self._stop.is_set()

    async def _run_once(
        self, number: int, started: asyncio.Future[WorkerProcess], predecessors: list[int]
    ) -> None:
        # With no room for a replacement, the last process must keep working beyond its limits.
        waits_for = predecessors if len(predecessors) + 1 >= _MAX_OVERLAP else []
        async with self._launcher.started(
            waits_for=waits_for, overlap=self._max_processes > 1
        ) as worker:
            self._workers[number] = worker
            started.set_result(worker)
            _LOG.info("%s started", _name(number, worker))
            await unless_stopped(worker.process.wait(), self._stop)
            await worker.stop(self._timeout)
        self.counts.update(worker.counts)
        self._was_ready |= any(other.was_ready for other in self._workers.values())
        if _shares_metrics():
            from postroom.observe.prometheus import forget_process  # noqa: PLC0415 - an extra

            with suppress(OSError):
                forget_process(worker.process.pid)
        is_replaced = worker.is_replaced.is_set()
        code = worker.process.returncode
        if code in _STOPPED or (is_replaced and code == Exit.REPLACE):
            return
        ending = f"{_name(number, worker)} {worker.outcome()}"
        if self._stop.is_set():
            self._failures.append(CommandFailed(Exit.PROBLEM, f"while stopping, {ending}"))
        elif is_replaced:
            _LOG.warning("while it was being replaced, %s", ending)

    def _cannot_start(self, worker: WorkerProcess) -> bool:
        """Tell an error in the setup from a crash, which a waiting message may cause at once."""
        code = worker.process.returncode or 0
        failed_early = worker.last_report is None and code > 0 and code not in _STOPPED
        return not self._was_ready and (code in _START_ERRORS or failed_early)


def _name(number: int, worker: WorkerProcess) -> str:
    return f"worker {number} (pid {worker.process.pid})"


def require_shareable(host: AnyApp, consumers: Sequence[AnyConsumer], *, unordered: bool) -> None:
    """Refuse drivers with which several processes would lose, repeat or reorder messages."""
    samples = [sample_of(consumer).within(host.routes) for consumer in consumers]
    used = {route.broker for route in host.routes if route.uses_broker}
    used |= {sample.broker for sample in samples if sample.broker}
    outboxes = outboxes_of(host)
    drivers = [
        *(outboxes[name].store for name in outboxes),
        *(consumer.store for consumer in consumers if isinstance(consumer, Consumer)),
        *(broker for name, broker in host.brokers.items() if name in used),
    ]
    if any(getattr(driver, "name", None) == MEMORY for driver in drivers):
        reason = f"workers cannot share a {MEMORY}: store or broker: each would have its own"
        raise InvalidUsage(reason, fix="use sqlite:///FILE, or leave out --workers")
    for sample in samples:  # a source can decide whether the broker keeps the order
        introduce_consumer(sample, host.brokers.get(sample.broker or ""))
    for sample in samples:
        broker = host.brokers.get(sample.broker or "")
        if option := with_defaults(broker).process_identity:
            raise InvalidUsage(
                f"workers with the same {option} would remove each other from their group",
                fix="remove it, or leave out --workers and give each process its own value",
            )
        needs_order = sample.ordered and not unordered
        if broker is not None and needs_order and not broker.features.ordered_by_key:
            fix = _ORDER_FIXES.get(broker.name, "leave out --workers")
            raise InvalidUsage(
                f"several workers would reorder the messages of consumer {sample.name!r}: "
                f"with this URL, {broker.name} delivers a key to several processes at once",
                fix=f"{fix}, or give the consumer ordered=False if the order does not matter",
            )


def is_shareable(
    host: AnyApp, consumers: Sequence[AnyConsumer], *, unordered: bool = False
) -> bool:
    """Return whether a replacement may start while its predecessor still runs."""
    try:
        require_shareable(host, consumers, unordered=unordered)
    except InvalidUsage:
        return False
    return True


@contextmanager
def sharing_metrics(launcher: Launcher) -> Iterator[None]:
    """Let the workers count in files, which outlive them and which `/metrics` adds up."""
    if _METRICS_DIRECTORY in os.environ:
        launcher.environ[_METRICS_DIRECTORY] = os.environ[_METRICS_DIRECTORY]
        yield
        return
    # Windows does not delete a file that this process has mapped.
    with TemporaryDirectory(prefix="postroom-metrics-", ignore_cleanup_errors=True) as directory:
        launcher.environ[_METRICS_DIRECTORY] = os.environ[_METRICS_DIRECTORY] = directory
        try:
            yield
        finally:
            del launcher.environ[_METRICS_DIRECTORY], os.environ[_METRICS_DIRECTORY]


def worker_metrics() -> list[Observer]:
    """Return the observer that counts a worker's events in the shared files, if one is needed."""
    if not _shares_metrics() or configured_meter_provider():  # then its own Monitor counts them
        return []
    from postroom.observe.prometheus import PrometheusExporter  # noqa: PLC0415 - an extra

    return [EventMetrics(PrometheusExporter(dict, None, private=True))]


def _shares_metrics() -> bool:
    return _METRICS_DIRECTORY in os.environ and find_spec("prometheus_client") is not None
