"""Importing this starts Sentry and OpenTelemetry's installed instrumentations, without a network.

As a plugin, it runs any tests beside them: `pytest -p tests.support.instrumentation`.
"""

from importlib.metadata import entry_points

import sentry_sdk
from opentelemetry import trace
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter
from sentry_sdk.transport import Transport

envelopes = []


class InMemoryTransport(Transport):
    def capture_envelope(self, envelope):
        envelopes.append(envelope)


sentry_sdk.init("http://key@127.0.0.1/1", transport=InMemoryTransport, traces_sample_rate=1)
provider = TracerProvider()
provider.add_span_processor(SimpleSpanProcessor(InMemorySpanExporter()))
trace.set_tracer_provider(provider)
for entry_point in entry_points(group="opentelemetry_instrumentor"):
    entry_point.load()().instrument()
