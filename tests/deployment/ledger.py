"""The example's customers and its payment service, which record what they see from outside."""

import itertools
import json
import socket
import threading
import time
from collections import defaultdict
from contextlib import suppress
from http.client import HTTPConnection, HTTPException
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

NET_CENTS = 1000
GROSS_CENTS = {"DE": 1190, "NL": 1210}
_RETRY_DELAY = 0.25


class Customers:
    """Each customer places an order a second, and repeats a request until the shop accepts it."""

    def __init__(self, count, shop_ports):
        self.accepted = {f"customer-{number}": [] for number in range(count)}
        """Each customer's orders, as (id, gross cents), in the order of their commits."""
        self.next_country = {}
        """A customer's country for one order."""
        self._ports = shop_ports
        self._stopping = threading.Event()
        self._abandoned = False
        self._threads = [
            threading.Thread(target=self._keep_ordering, args=(customer, index / count))
            for index, customer in enumerate(self.accepted)
        ]

    @property
    def total(self):
        return sum(len(orders) for orders in self.accepted.values())

    def start(self):
        for thread in self._threads:
            thread.start()

    def stop(self, *, abandon=False):
        """Stop after the current orders, which are retried until accepted unless `abandon`."""
        self._abandoned = abandon
        self._stopping.set()
        for thread in self._threads:
            thread.join()

    def _keep_ordering(self, customer, offset):
        ports = itertools.cycle(self._ports)
        for number in itertools.count():
            if self._stopping.wait((offset - time.monotonic()) % 1):
                return
            order_id = f"{customer}-{number}"
            country = self.next_country.pop(customer, "DE")
            order = {"customer": customer, "country": country, "net_cents": NET_CENTS}
            # The retry goes to the next replica, as a load balancer's would.
            while not _put(next(ports), f"/orders/{order_id}", order):
                if self._abandoned:
                    return
                time.sleep(_RETRY_DELAY)
            self.accepted[customer].append((order_id, GROSS_CENTS[country]))


def _put(port, path, body):
    connection = HTTPConnection("127.0.0.1", port, timeout=30)
    try:
        connection.request("PUT", path, json.dumps(body), {"Content-Type": "application/json"})
        return connection.getresponse().status == 204
    except OSError, HTTPException:
        return False
    finally:
        connection.close()


class PaymentService:
    """Has one effect for each idempotency key, and keeps its records while it is stopped."""

    def __init__(self, port):
        self.effects = defaultdict(lambda: defaultdict(list))
        """For each path and customer: (order id, cents), in the order of the first requests."""
        self.repeats = 0
        self._port = port
        self._keys = set()
        self._lock = threading.Lock()
        self._server = None

    def total(self, path):
        with self._lock:
            return sum(map(len, self.effects[path].values()))

    def order_ids(self, path):
        with self._lock:
            return {order_id for orders in self.effects[path].values() for order_id, _ in orders}

    def start(self):
        self._server = _Server(self._port, self._record)
        threading.Thread(target=self._server.serve_forever).start()

    def stop(self):
        server, self._server = self._server, None
        if server is not None:
            server.shutdown()
            server.disconnect_clients()
            server.server_close()

    def _record(self, path, key, body):
        with self._lock:
            if key in self._keys:
                self.repeats += 1
                return
            self._keys.add(key)
            self.effects[path][body["customer"]].append((body["order_id"], body["cents"]))


class _Server(ThreadingHTTPServer):
    request_queue_size = 128

    def __init__(self, port, record):
        super().__init__(("127.0.0.1", port), _Handler)
        self.record = record
        self.clients = set()

    def process_request(self, request, client_address):
        self.clients.add(request)
        super().process_request(request, client_address)

    def close_request(self, request):
        self.clients.discard(request)
        super().close_request(request)

    def disconnect_clients(self):
        for client in list(self.clients):
            with suppress(OSError):  # the client has disconnected
                client.shutdown(socket.SHUT_RDWR)


class _Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def handle(self):
        # An outage cuts requests off, also between their headers and their body.
        with suppress(ConnectionError, json.JSONDecodeError):
            super().handle()

    def do_POST(self):
        body = self.rfile.read(int(self.headers["Content-Length"]))
        self.server.record(self.path, self.headers["Idempotency-Key"], json.loads(body))
        self.send_response(204)
        self.end_headers()

    def log_message(self, *_):
        pass
