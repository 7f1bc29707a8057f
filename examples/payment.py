"""A card is charged once, though the worker is killed between the charge and its own commit."""

import asyncio
import os
import signal
import sqlite3
import sys
from dataclasses import dataclass
from http import HTTPStatus
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from threading import Thread

from postroom import CallContext, Context, Postroom, RetryPolicy, Settings, message
from postroom.connections import sqlite3_transactions
from postroom.events import Committed, DeadLettered, Event
from postroom.operations import Operations, Selection


@message("shop.order-placed", key="order_id")
@dataclass
class OrderPlaced:
    """Somebody ordered for so many cents."""

    order_id: str
    cents: int


@message("shop.order-charged", key="order_id")
@dataclass
class OrderCharged:
    """The payment service has accepted the charge."""

    order_id: str


class PaymentService(ThreadingHTTPServer):
    """A double of a payment service: as real ones do, it charges once for each key."""

    def __init__(self) -> None:
        """Listen on a free port."""
        super().__init__(("127.0.0.1", 0), _Request)
        self.keys: list[str] = []
        """The key of each request."""
        self.charged: dict[str, int] = {}


class _Request(BaseHTTPRequestHandler):
    server: PaymentService

    def do_POST(self) -> None:
        key = self.headers["Idempotency-Key"]
        cents = int(self.rfile.read(int(self.headers["Content-Length"])))
        self.server.keys.append(key)
        self.server.charged.setdefault(key, cents)
        self.send_response(HTTPStatus.NO_CONTENT)
        self.end_headers()

    def log_message(self, *_: object) -> None:
        """Keep quiet."""


def charge(port: int, cents: int, key: str) -> None:
    """Ask the payment service for money."""
    connection = HTTPConnection("127.0.0.1", port, timeout=10)
    connection.request("POST", "/charges", str(cents), {"Idempotency-Key": key})
    status = connection.getresponse().status
    connection.close()
    if status != HTTPStatus.NO_CONTENT:
        raise RuntimeError(f"the payment service says {status}")


settings = Settings(store="sqlite:///shop.db", broker="sqlite:///broker.db?lease=1s")
app = Postroom(settings, observers=[])  # no log, because the failures are intended
transaction = sqlite3_transactions("shop.db")


def work(port: int, outcome: str) -> None:
    """Handle one order, in a process of its own, until it is billed or the worker fails."""
    stop = asyncio.Event()

    def stop_when_done(event: Event) -> None:
        is_billed = isinstance(event, Committed) and event.message.type == "shop.order-charged"
        if is_billed or isinstance(event, DeadLettered):
            stop.set()

    billing = app.consumer(
        "billing",
        begin=transaction,
        retry=RetryPolicy(max_attempts=1),
        lease="1s",  # after this time, another worker takes over a killed worker's messages
        observers=[stop_when_done],
    )

    @billing.on(OrderPlaced, transaction=False)
    def pay(order: OrderPlaced, context: CallContext) -> None:
        charge(port, order.cents, context.idempotency_key("charge"))
        if outcome == "killed":
            os.kill(os.getpid(), signal.SIGKILL)
        if outcome == "failed":
            raise RuntimeError("an error after the charge")
        context.put(OrderCharged(order.order_id))

    @billing.on(OrderCharged)
    def bill(order: OrderCharged, context: Context[sqlite3.Connection]) -> None:
        context.connection.execute("INSERT INTO bills VALUES (?)", (order.order_id,))

    async def consume() -> None:
        async with app:
            await app.run_consumer(billing, stop)

    asyncio.run(consume())


async def start(service: PaymentService, outcome: str) -> None:
    """Start a worker, wait for its end, and tell what there is then."""
    worker = await asyncio.create_subprocess_exec(
        sys.executable, __file__, str(service.server_port), outcome
    )
    await worker.wait()
    with transaction() as connection:
        (bills,) = connection.execute("SELECT count(*) FROM bills").fetchone()
    print(f"{outcome}: {len(service.keys)} requests, {bills} bills")


async def main() -> None:
    """Place an order, and have it billed by three workers, of which two fail."""
    async with app:
        await app.store.migrate()
        with transaction() as connection:
            connection.execute("CREATE TABLE bills (order_id TEXT)")
            app.put(connection, OrderPlaced(order_id="7", cents=1990))

        with PaymentService() as service:
            Thread(target=service.serve_forever).start()
            async with app.running_relay():
                await start(service, "killed")
                await start(service, "failed")
                await Operations(app).replay_dead(Selection()).apply(actor="ann")
                await start(service, "succeeded")
            service.shutdown()
    print(f"keys: {len(set(service.keys))}; charged: {sum(service.charged.values())} cents")


if __name__ == "__main__":
    if len(sys.argv) > 1:
        work(int(sys.argv[1]), sys.argv[2])
    else:
        asyncio.run(main())
