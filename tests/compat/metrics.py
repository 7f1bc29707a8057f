"""List the metrics with their names, units, labels and buckets."""

from postroom.observe.metrics import BUCKETS, METRICS, OUTBOX


def definitions():
    return {
        metric.prometheus_name: " ".join(
            [
                metric.kind,
                f"otel={metric.name}",
                "unit=s" if metric.seconds else "unit=",
                *(f"label={label}" for label in (*metric.labels, OUTBOX)),
                *(f"le={bound}" for bound in BUCKETS if metric.kind == "histogram"),
            ]
        )
        for metric in METRICS
    }
