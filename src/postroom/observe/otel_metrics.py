"""Export the metrics through OpenTelemetry (extra `otel`)."""

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from importlib.metadata import version
from threading import Lock
from weakref import WeakKeyDictionary

from opentelemetry.metrics import CallbackOptions, Meter, MeterProvider, Observation

from postroom.observe.metrics import BUCKETS, METRICS, Gauges, Labels, Metric


class _Total:
    """The value of an observable counter, which costs far less per message than `Counter.add`."""

    def __init__(self) -> None:
        self.value = 0.0
        self._lock = Lock()

    def add(self, amount: float) -> None:
        with self._lock:
            self.value += amount


class _Observables:
    """One provider's gauges and counters; they outlive exporters, as callbacks are permanent."""

    def __init__(self, meter: Meter) -> None:
        self.sources: list[Callable[[], Gauges]] = []
        self.totals: dict[Metric, dict[Labels, _Total]] = {}
        for one in METRICS:
            about = _unit(one), one.description
            if one.kind == "gauge":
                meter.create_observable_gauge(one.name, [partial(self._gauge, one)], *about)
            elif one.kind == "counter":
                self.totals[one] = {}
                meter.create_observable_counter(one.name, [partial(self._counter, one)], *about)

    def _gauge(self, metric: Metric, _: CallbackOptions) -> list[Observation]:
        return [
            Observation(value, metric.labelled(labels))
            for read in tuple(self.sources)
            for labels, value in read().get(metric, {}).items()
        ]

    def _counter(self, metric: Metric, _: CallbackOptions) -> list[Observation]:
        totals = self.totals[metric].copy()
        return [Observation(one.value, metric.labelled(labels)) for labels, one in totals.items()]


_observables: WeakKeyDictionary[MeterProvider, _Observables] = WeakKeyDictionary()


class OpenTelemetryExporter:
    """Creates the instruments in a meter provider."""

    def __init__(self, gauges: Callable[[], Gauges], provider: MeterProvider) -> None:
        """Export to this provider."""
        self._gauges = gauges
        self._meter = provider.get_meter("postroom", version("postroom"))
        if provider not in _observables:
            _observables[provider] = _Observables(self._meter)
        self._observables = _observables[provider]

    def recorder(self, metric: Metric, labels: Labels) -> Callable[[float], None]:
        """Return the function that adds to this counter, or records a value in this histogram."""
        if metric.kind == "counter":
            return self._observables.totals[metric].setdefault(labels, _Total()).add
        histogram = self._meter.create_histogram(
            metric.name,
            _unit(metric),
            metric.description,
            explicit_bucket_boundaries_advisory=BUCKETS,
        )
        return partial(histogram.record, attributes=metric.labelled(labels))

    def batch_recorder(self, metric: Metric, labels: Labels) -> Callable[[Sequence[float]], None]:
        """Return the function that records many values in this histogram."""
        record = self.recorder(metric, labels)

        def record_all(values: Sequence[float]) -> None:
            for value in values:  # OpenTelemetry has no call for many values
                record(value)

        return record_all

    @contextmanager
    def exporting(self) -> Iterator[None]:
        """Report the gauges during the block."""
        self._observables.sources.append(self._gauges)
        try:
            yield
        finally:
            self._observables.sources.remove(self._gauges)


def _unit(metric: Metric) -> str:
    return "s" if metric.seconds else ""
