"""An HTTP API that throttles, fails, hangs and loses replies, and honours idempotency keys."""

import json
import random
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from postroom.lab.errors import Unavailable
from postroom.lab.shop import OrderPlaced

CLIENT_TIMEOUT = 1.5
FAULTS = ("429", "500", "hang", "lost reply")
_FAULT_INTERVAL = 6
"""Every so many requests, one gets the next fault."""


@dataclass(frozen=True, slots=True)
class Request:
    """One call that arrived."""

    consumer: str
    message_id: str
    idempotency_key: str
    order: OrderPlaced
    fault: str


class FlakyApi(ThreadingHTTPServer):
    """Serves on a loopback port until `close`."""

    request_queue_size = 128

    def __init__(self, apply: Callable[[Request], None], seed: int) -> None:
        """Call `apply` once for each idempotency key."""
        super().__init__(("127.0.0.1", 0), _Handler)
        self.requests: list[Request] = []
        self.replying = threading.Event()
        """Until it is set, every request hangs."""
        self._apply = apply
        self._applied: set[str] = set()
        self._random = random.Random(seed)  # noqa: S311
        self._lock = threading.Lock()
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def close(self) -> None:
        """Stop serving."""
        self.shutdown()
        self.server_close()

    def process(self, key: str, body: bytes) -> str:
        """Record and apply a request; return its fault, if it has one."""
        consumer, message_id, order = json.loads(body)
        with self._lock:
            turn, rest = divmod(len(self.requests), _FAULT_INTERVAL)
            fault = "" if rest else FAULTS[turn % len(FAULTS)]
            fault = fault if self.replying.is_set() else "hang"
            request = Request(consumer, message_id, key, OrderPlaced(**order), fault)
            self.requests.append(request)
            if fault in {"", "lost reply"} and key not in self._applied:
                self._apply(request)
                self._applied.add(key)
        time.sleep(2 * CLIENT_TIMEOUT if fault == "hang" else self._random.random() / 20)
        return fault


class _Handler(BaseHTTPRequestHandler):
    server: FlakyApi

    def do_POST(self) -> None:
        with suppress(OSError, ValueError, Unavailable):  # a killed client, or a locked database
            body = self.rfile.read(int(self.headers["Content-Length"]))
            fault = self.server.process(self.headers["Idempotency-Key"], body)
            if fault not in {"hang", "lost reply"}:
                self.send_response_only(int(fault or 204))
                self.send_header("Retry-After", "1")
                self.end_headers()
