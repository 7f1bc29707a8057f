"""`Monitor`: serve health and metrics, from this process's events and the database's status."""

from __future__ import annotations

import asyncio
import os
import sys
import time
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass, field
from importlib.util import find_spec
from typing import TYPE_CHECKING

from postroom._internal.arguments import check_arguments
from postroom._internal.durations import Duration
from postroom._internal.redact import redacted
from postroom.app import Postroom
from postroom.consumer import Consumer
from postroom.errors import InvalidOperation, SettingsError
from postroom.observe.metrics import PROBLEMS, PROCESS_START, EventMetrics, Gauges, of_outbox
from postroom.observe.probe_server import Response, json_response, served
from postroom.operations.members import AnyConsumer
from postroom.operations.status.gauges import database_down, gauges_of
from postroom.operations.status.missing import MissingMessages
from postroom.operations.status.model import HealthStatus, Overview, Status
from postroom.operations.status.problems import ProblemCode
from postroom.operations.status.reader import StatusReader
from postroom.operations.status.readings import STALE, SharedReading
from postroom.outboxes import Outboxes, TenantConsumer
from postroom.outboxes.discovery import reason_of

if TYPE_CHECKING:
    from opentelemetry.metrics import MeterProvider
    from prometheus_client import CollectorRegistry

    from postroom.observe.otel_metrics import OpenTelemetryExporter
    from postroom.observe.prometheus import PrometheusExporter

_REUSE = 1.0
"""Seconds for which a reading answers further requests."""
_TIMEOUT = 5.0
"""Seconds that a request waits for a reading; half of Prometheus's default scrape timeout."""
_OUTBOX_TIMEOUT = 3.0
"""Seconds that a reading of many outboxes waits for their databases."""
_INTERVAL = 15.0
"""Seconds between readings for exporters that cannot await one."""
_TEXT = "text/plain; version=0.0.4; charset=utf-8"
_NO_CLIENT = "metrics need prometheus-client: pip install 'postroom[prometheus]'"


@dataclass(frozen=True, slots=True, kw_only=True)
class HealthReport:
    """The answer of `/health`."""

    status: HealthStatus
    reasons: Sequence[str]
    """Sentences, those about this process first; empty if it is healthy."""

    @property
    def http_status(self) -> int:
        """503 if it is unhealthy, otherwise 200."""
        return 503 if self.status == "unhealthy" else 200

    def document(self) -> dict[str, object]:
        """Return the report as a JSON-serializable dict."""
        return {"status": self.status, "reasons": list(self.reasons)}


@dataclass(frozen=True, slots=True)
class _Reading:
    """The status and its gauges, or why the database could not be read."""

    status: Status | Overview | str
    gauges: Gauges
    at: float = field(default_factory=time.monotonic)

    @property
    def age(self) -> float:
        return time.monotonic() - self.at


class Monitor:
    """Health and metrics of a `Postroom` or of `Outboxes`, with or without a relay or consumer.

        async with postroom, Monitor(postroom, billing).running("127.0.0.1:8080"):
            await postroom.serve(billing)

    Unlike `status`, it does not test a consumer's `begin`. So no alert fires if that uses another
    database than the store with `mode="broker"`; in other modes the worker exits.

    The gauge of `reconcile` is absent while a database or broker cannot be read, and for a consumer
    for which nothing could be compared.
    """

    def __init__(
        self,
        postroom: Postroom | Outboxes,
        *consumers: Consumer | TenantConsumer,
        registry: CollectorRegistry | None = None,
        meter_provider: MeterProvider | None = None,
        paths: Mapping[str, str] | None = None,
        reconcile: Duration | None = None,
    ) -> None:
        """Watch the stores and brokers of `postroom`, and the databases and queues of `consumers`.

        Metrics go to the `meter_provider`, by default the global one if one is configured, and to
        the Prometheus `registry`. Without either, they go to the default Prometheus registry.
        `paths` has the `MODULE:CONSUMER` of each consumer by name, for suggested commands. With
        `reconcile`, it compares the sent messages with the inboxes at that interval.
        """
        check_arguments(_arguments, InvalidOperation, postroom=postroom, consumers=consumers)
        self._postroom = postroom
        self._consumers = consumers or postroom.consumers
        self._missing = (
            None
            if reconcile is None
            else MissingMessages(postroom, self._consumers, reconcile, paths or {})
        )
        self._registry = registry
        self._meter_provider = meter_provider
        self._prometheus: PrometheusExporter | None = None
        self._running = False
        self._started_at: float | None = None
        self._last: _Reading | None = None
        self._reader = StatusReader(postroom, consumers, monitoring=True, paths=paths or {})
        self._outbox = self._reader.root.name
        self._reading = SharedReading(self._take_reading)

    @asynccontextmanager
    async def running(self, address: str | None = None) -> AsyncIterator[str | None]:
        """Record metrics during the block; with `HOST:PORT`, also serve them and yield the URL.

        The paths are `/health`, `/metrics`, `/ready` and `/live`. Raises SettingsError if it cannot
        listen there.
        """
        if self._running:
            raise InvalidOperation("this Monitor is already running")
        async with AsyncExitStack() as stack:
            self._running = True
            # The workers of a web server answer in turns, which would look like restarts.
            shares_port = address is None and "PROMETHEUS_MULTIPROC_DIR" in os.environ
            self._started_at = None if shares_port else time.time()
            stack.push_async_callback(self._stop)
            otel = self._otel_exporter()
            # OpenTelemetry's own Prometheus exporter puts the same names in the default registry.
            self._prometheus = self._prometheus_exporter(private=otel is not None)
            for exporter in (self._prometheus, otel):
                if exporter is not None:
                    stack.enter_context(exporter.exporting())
                    stack.enter_context(self._postroom.observing(EventMetrics(exporter)))
            if otel or (self._prometheus and (address is None or self._registry)):
                stack.push_async_callback(_cancel, asyncio.create_task(self._read_periodically()))
            if self._missing is not None:
                stack.push_async_callback(_cancel, asyncio.create_task(self._missing.run()))
            if address is None:
                yield None
                return
            routes = {
                "/health": self._health_response,
                "/metrics": self._metrics_response,
                **self._postroom.health.routes(),
            }
            yield await stack.enter_async_context(served(address, routes))

    async def health(self) -> HealthReport:
        """Apply the rules of `postroom status --check`, and those of `/ready` to this process."""
        status = (await self._read()).status
        process = self._postroom.health.report()
        # A process that only puts messages has no parts, and is not unhealthy for that.
        own = process.reasons if process.parts or process.stopping else ()
        health: HealthStatus = "unhealthy" if own or isinstance(status, str) else status.health
        problems = [status] if isinstance(status, str) else status.problems
        if "start" in process.parts and isinstance(status, str):
            problems = []  # the store is not open yet, and `own` says why
        reasons = (*own, *problems)
        if self._reader.many:
            others = (one for one in own if not one.startswith("outbox "))
            reasons = (*others, *process.outbox_problems, *problems)
        elif self._outbox is not None:
            if isinstance(status, Status):
                problems = [finding.sentence(self._outbox) for finding in status.findings]
            reasons = tuple(f"outbox {self._outbox}: {reason}" for reason in (*own, *problems))
        if restarts := self._postroom.health.restart_problem():
            reasons = (restarts, *reasons)
        if self._missing is not None:
            reasons = (*reasons, *self._missing.problems())
        if health == "healthy" and reasons:
            health = "degraded"
        return HealthReport(status=health, reasons=tuple(map(redacted, reasons)))

    async def metrics(self) -> bytes:
        """Return the metrics with current gauges, in Prometheus's text format, while `running`."""
        if not self._running:
            raise InvalidOperation(
                "this Monitor is not running", fix="call it inside `async with monitor.running():`"
            )
        if (exporter := self._prometheus) is None:
            raise SettingsError(_NO_CLIENT)
        await self._read()
        return exporter.text()

    async def _health_response(self) -> Response:
        report = await self.health()
        return json_response(report.http_status, report.document())

    async def _metrics_response(self) -> Response:
        if self._prometheus is None:
            return json_response(501, {"error": _NO_CLIENT})
        return Response(200, _TEXT, await self.metrics())

    # Exporters. Both libraries are extras, so they are imported on first use.

    def _prometheus_exporter(self, *, private: bool) -> PrometheusExporter | None:
        if find_spec("prometheus_client") is None:
            return None
        from postroom.observe.prometheus import PrometheusExporter  # noqa: PLC0415

        return PrometheusExporter(self._gauges, self._registry, private=private)

    def _otel_exporter(self) -> OpenTelemetryExporter | None:
        provider = self._meter_provider or configured_meter_provider()
        if provider is None:
            return None
        from postroom.observe.otel_metrics import OpenTelemetryExporter  # noqa: PLC0415

        return OpenTelemetryExporter(self._gauges, provider)

    def _gauges(self) -> Gauges:
        """Return the gauges of the last reading; exporters call this from any thread."""
        last = self._last
        gauges = {} if last is None or last.age >= STALE else dict(last.gauges)
        if self._missing is not None:
            gauges.update(self._missing.gauges)
        if self._started_at is not None:
            gauges[PROCESS_START] = {of_outbox((), self._outbox): self._started_at}
        if self._postroom.health.restart_problem():
            labels = of_outbox((ProblemCode.WORKER_RESTARTS.value, "", "", ""), self._outbox)
            gauges[PROBLEMS] = {**gauges.get(PROBLEMS, {}), labels: 1}
        return gauges

    # Readings

    async def _read(self) -> _Reading:
        """Return a current reading, and keep it for the exporters."""
        # A reading of many outboxes has its own timeouts, for the databases and then the brokers.
        timeout = _TIMEOUT + (_OUTBOX_TIMEOUT if self._reader.many else 0)
        reading = await self._reading.get(timeout, reuse=_REUSE)
        self._last = reading or _Reading(
            f"the database did not answer in {timeout:g} s", database_down(self._outbox)
        )
        return self._last

    async def _take_reading(self) -> _Reading:
        try:
            status = await self._reader.read()
        except Exception as error:  # noqa: BLE001 - a driver may raise anything
            return _Reading(
                f"cannot read the database: {reason_of(error)}", database_down(self._outbox)
            )
        routes = [route.name for route in self._postroom.routes if route.uses_broker]
        consumers = [one.name for one in self._consumers]
        gauges = gauges_of(status, routes=routes, consumers=consumers, outbox=self._outbox)
        return _Reading(status, gauges)

    async def _read_periodically(self) -> None:
        while True:
            await self._read()
            await asyncio.sleep(_INTERVAL)

    async def _stop(self) -> None:
        self._running, self._last = False, None
        await self._reading.close()
        await self._reader.aclose()


def configured_meter_provider() -> MeterProvider | None:
    """Return the global meter provider if the application has set one, without importing any."""
    if (api := sys.modules.get("opentelemetry.metrics")) is None:
        return None
    provider: MeterProvider = api.get_meter_provider()
    return None if type(provider).__module__.startswith(api.__name__) else provider


async def _cancel(task: asyncio.Task[object]) -> None:
    task.cancel()
    await asyncio.wait((task,))


def _arguments(postroom: Postroom | Outboxes, consumers: Sequence[AnyConsumer]) -> None:
    """The arguments of `Monitor` whose types need no extra."""
