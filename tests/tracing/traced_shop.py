"""A web app and two consumers. Their only tracing code is a provider and their own spans.

The provider exports to a file, and only when the process exits.
"""

import os
import sys
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

from opentelemetry import propagate, trace
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import BatchSpanProcessor, ConsoleSpanExporter

from postroom import Consumer, Message, Postroom
from postroom.__main__ import run
from postroom.connections import aiosqlite_transactions, sqlite3_transactions

TOPIC = os.environ["SHOP_TOPIC"]
BILLING, SHIPPING = os.environ["SHOP_GROUPS"].split()

provider = TracerProvider()
exporter = ConsoleSpanExporter(
    out=Path(f"{os.getpid()}.spans").open("w"),  # noqa: SIM115 - open until exit
    formatter=lambda span: span.to_json(indent=None) + "\n",
)
provider.add_span_processor(BatchSpanProcessor(exporter, schedule_delay_millis=3_600_000))
trace.set_tracer_provider(provider)
tracer = trace.get_tracer("shop")

postroom = Postroom.from_settings()
begin = sqlite3_transactions("shop.db")
billing = Consumer(BILLING, begin=begin, store=postroom.store)
shipping = Consumer(SHIPPING, begin=aiosqlite_transactions("shop.db"), store=postroom.store)


class Orders(BaseHTTPRequestHandler):
    def do_POST(self):
        parent = propagate.extract(self.headers)
        with tracer.start_as_current_span("POST /orders", parent), begin() as connection:
            postroom.sync_outbox.put(connection, Message(type="placed", payload=b"", topic=TOPIC))
        self.send_response(204)
        self.end_headers()


@billing.on("placed", topic=TOPIC)
def charge(_order, context):
    with tracer.start_as_current_span("charge"):
        context.put(Message(type="invoiced", payload=b"", topic=TOPIC))


@shipping.on("invoiced", topic=TOPIC)
async def ship(_invoice, _context):
    with tracer.start_as_current_span("ship"):
        sys.stdout.write("shipped\n")
        sys.stdout.flush()


@billing.on("invoiced", topic=TOPIC)
def skip_invoice(_invoice, _context):
    """Both types share the one topic that the test has on each broker."""


@shipping.on("placed", topic=TOPIC)
async def skip_order(_order, _context):
    """See `skip_invoice`."""


if __name__ == "__main__":
    if sys.argv[1] == "web":
        with HTTPServer(("127.0.0.1", 0), Orders) as server:
            sys.stdout.write(f"{server.server_port}\n")
            sys.stdout.flush()
            server.handle_request()
    else:
        run()
