"""Print every span, and also export it if an OTLP endpoint is set."""

import logging
import os

from opentelemetry import trace
from opentelemetry.sdk.resources import Resource
from opentelemetry.sdk.trace import ReadableSpan, TracerProvider
from opentelemetry.sdk.trace.export import (
    BatchSpanProcessor,
    ConsoleSpanExporter,
    SimpleSpanProcessor,
)

OTLP_VARIABLES = ("OTEL_EXPORTER_OTLP_ENDPOINT", "OTEL_EXPORTER_OTLP_TRACES_ENDPOINT")

logger = logging.getLogger(__name__)


def start_tracing() -> None:
    """Set the global tracer provider, which FastAPI and Postroom use."""
    service = os.environ.get("OTEL_SERVICE_NAME", "shop")
    provider = TracerProvider(resource=Resource.create({"service.name": service}))
    provider.add_span_processor(SimpleSpanProcessor(ConsoleSpanExporter(formatter=_line)))
    if any(os.environ.get(name) for name in OTLP_VARIABLES):
        try:
            from opentelemetry.exporter.otlp.proto.http import trace_exporter  # noqa: PLC0415
        except ImportError:
            logger.warning("To export spans, install opentelemetry-exporter-otlp-proto-http")
        else:
            provider.add_span_processor(BatchSpanProcessor(trace_exporter.OTLPSpanExporter()))
    trace.set_tracer_provider(provider)


def _line(span: ReadableSpan) -> str:
    trace_id = trace.format_trace_id(span.context.trace_id)
    consumer = (span.attributes or {}).get("messaging.consumer.group.name")
    return f"trace {trace_id} {span.name}" + (f" in {consumer!s}\n" if consumer else "\n")
