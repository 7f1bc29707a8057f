"""Export the metrics through `prometheus-client` (extra `prometheus`)."""

import os
from bisect import bisect_right
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from functools import partial
from math import inf
from pathlib import Path
from typing import Any, cast

from prometheus_client import (
    REGISTRY,
    CollectorRegistry,
    Counter,
    Histogram,
    generate_latest,
)
from prometheus_client.core import GaugeMetricFamily
from prometheus_client.core import Metric as Family
from prometheus_client.mmap_dict import MmapedDict
from prometheus_client.multiprocess import MultiProcessCollector, mark_process_dead
from prometheus_client.registry import Collector

from postroom.errors import SettingsError
from postroom.observe.metrics import (
    BUCKETS,
    METRICS,
    OUTBOX,
    Gauges,
    Labels,
    Metric,
)


class PrometheusExporter:
    """Holds the counters and histograms, and reads the gauges at each scrape."""

    def __init__(
        self, gauges: Callable[[], Gauges], registry: CollectorRegistry | None, *, private: bool
    ) -> None:
        """Export to `registry`, or else to a `private` one or the library's default."""
        self._registry = registry or (CollectorRegistry() if private else REGISTRY)
        self._gauges = _GaugeCollector(gauges)
        self._instruments = {one: _Instrument(one) for one in METRICS if one.kind != "gauge"}

    def recorder(self, metric: Metric, labels: Labels) -> Callable[[float], None]:
        """Return the function that adds to this counter, or records a value in this histogram."""
        series = self._instruments[metric].series(labels)
        return series.inc if isinstance(series, Counter) else series.observe

    def batch_recorder(self, metric: Metric, labels: Labels) -> Callable[[Sequence[float]], None]:
        """Return the function that records many values in this histogram."""
        return partial(_observe_all, cast("Histogram", self._instruments[metric].series(labels)))

    @contextmanager
    def exporting(self) -> Iterator[None]:
        """Keep the metrics in the registry during the block."""
        with ExitStack() as registered:
            for one in (*self._instruments.values(), self._gauges):
                try:
                    self._registry.register(one)
                except ValueError as error:
                    raise SettingsError(
                        "the Prometheus registry already has Postroom's metrics: run one Monitor "
                        "per process, or give each its own with registry=CollectorRegistry()"
                    ) from error
                registered.callback(self._registry.unregister, one)
            yield

    def text(self) -> bytes:
        """Return the whole registry in text format 0.0.4; in multiprocess mode, all workers'."""
        if "PROMETHEUS_MULTIPROC_DIR" not in os.environ:
            return generate_latest(self._registry)
        workers: Callable[[CollectorRegistry], object] = MultiProcessCollector  # it has no types
        registry = CollectorRegistry()
        workers(registry)
        registry.register(self._gauges)
        return generate_latest(registry)


def forget_process(pid: int) -> None:
    """In multiprocess mode, keep only the sums of a process that has ended."""
    mark_dead: Callable[[int], object] = mark_process_dead  # it has no types
    mark_dead(pid)
    folder = Path(os.environ["PROMETHEUS_MULTIPROC_DIR"])
    for kind in ("counter", "histogram", "summary"):
        if (ended := folder / f"{kind}_{pid}.db").exists():
            _merge(ended, folder / f"{kind}_ended-{os.getpid()}.db")


def _merge(ended: Path, sums: Path) -> None:
    """Add a file's values to another and delete it; each scrape reads every file."""
    mapped: Any = MmapedDict
    values = list(mapped.read_all_values_from_file(ended))
    with closing(mapped(sums)) as totals:
        for key, value, timestamp, *_ in values:
            totals.write_value(key, totals.read_value(key)[0] + value, timestamp)
    ended.unlink()


def _observe_all(histogram: Histogram, values: Sequence[float]) -> None:
    """Add to each bucket once; `observe` takes two locks and a linear search per value."""
    if len(values) == 1:
        histogram.observe(values[0])
        return
    histogram._sum.inc(sum(values))  # noqa: SLF001 - the library has no public call for this
    ordered, counted = sorted(values), 0
    for bucket, bound in zip(histogram._buckets, (*BUCKETS, inf), strict=True):  # noqa: SLF001
        if count := bisect_right(ordered, bound) - counted:
            bucket.inc(count)
            counted += count


class _Instrument(Collector):
    """A counter or histogram whose series have the label `outbox` only if the outbox has a name."""

    def __init__(self, metric: Metric) -> None:
        self._metric = metric
        self._unnamed = self._create(metric.labels)
        self._named = self._create((*metric.labels, OUTBOX))

    def series(self, labels: Labels) -> Counter | Histogram:
        parent = self._named if len(labels) > len(self._metric.labels) else self._unnamed
        return parent.labels(*labels)

    def describe(self) -> Iterable[Family]:
        return self._unnamed.describe()

    def collect(self) -> Iterable[Family]:
        for family, named in zip(self._unnamed.collect(), self._named.collect(), strict=True):
            family.samples += named.samples
            yield family

    def _create(self, labels: Labels) -> Counter | Histogram:
        name, description = self._metric.prometheus_name, self._metric.description
        if self._metric.kind == "counter":
            return Counter(name, description, labels, registry=None)
        return Histogram(name, description, labels, registry=None, buckets=BUCKETS)


class _GaugeCollector(Collector):
    """The gauges are not `Gauge` objects, which multiprocess mode would add up or keep forever."""

    def __init__(self, read: Callable[[], Gauges]) -> None:
        self._read = read

    def collect(self) -> Iterable[GaugeMetricFamily]:
        for metric, values in self._read().items():
            family = GaugeMetricFamily(metric.prometheus_name, metric.description)
            for labels, value in values.items():
                family.add_sample(family.name, metric.labelled(labels), value)
            yield family
