"""The proxy's HTTP server, and the faults that ElasticMQ cannot produce."""

import json
import socket
import threading
import time
from collections import Counter
from contextlib import suppress
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from postroom.lab.brokers.base import RequestFault
from postroom.lab.errors import Unavailable
from postroom.lab.servers.sqs_proxy.protocol import (
    JSON,
    ErrorReply,
    Fields,
    Upstream,
    parse_sns,
    to_xml,
)
from postroom.lab.servers.sqs_proxy.topic import Topic


class SqsProxy(ThreadingHTTPServer):
    """Serves one shop on a loopback port until `close`."""

    request_queue_size = 128

    def __init__(self, port: int, upstream: Upstream) -> None:
        super().__init__(("127.0.0.1", port), _Handler)
        self.topic = Topic()
        self.connections: set[socket.socket] = set()
        self.per_second: int | None = None
        """The limit of each action on each queue, in requests or batch entries."""
        self.throttled: Counter[str] = Counter()
        """Throttled requests by queue; the topic's have an empty name."""
        self.pending_faults: dict[str, RequestFault] = {}
        """The fault for the next request of an action; removed when it has happened."""
        self._upstream = upstream
        self._lock = threading.Lock()
        self._second = 0
        self._spent: Counter[tuple[str, str]] = Counter()
        threading.Thread(target=self.serve_forever, args=(0.05,), daemon=True).start()

    def close(self) -> None:
        """Stop serving."""
        self.shutdown()
        self.cut_connections()
        self.server_close()

    def cut_connections(self) -> int:
        """Close all connections, and return how many. Requests in progress still take effect."""
        connections = self.connections.copy()
        for connection in connections:
            with suppress(OSError):
                connection.shutdown(socket.SHUT_RDWR)
        return len(connections)

    def answer(self, action: str, request: Fields, *, sns: bool) -> Fields:
        """Return the response. Raises ErrorReply, or ConnectionError to close the connection."""
        queue = str(request.get("QueueUrl", request.get("QueueName", ""))).rpartition("/")[2]
        entries = request.get("Entries", [])
        code = "Throttled" if sns else "RequestThrottled"
        if not self._admit(queue, action, len(entries) or 1):
            raise ErrorReply(code, "Rate exceeded")
        if self._take_fault(action, "lost request"):
            raise ConnectionAbortedError
        failed = []
        if entries and self._take_fault(action, "failed entry"):
            # The first one, so that a later entry of the same key would overtake it.
            failed = [{"Id": entries.pop(0)["Id"], "Code": code, "SenderFault": False}]
        if failed and not entries:
            return {"Successful": [], "Failed": failed}
        if sns:
            reply = self.topic.answer(action, request)
        elif subscriber := self.topic.queues.get(queue):
            reply = subscriber.forward(action, request)
        else:
            reply = self._upstream.call(action, **request)
        took_effect = reply.get("Successful") or reply.get("Messages")
        if took_effect and self._take_fault(action, "lost reply"):
            raise ConnectionAbortedError
        return {**reply, "Failed": failed + (reply.get("Failed") or [])} if failed else reply

    def _admit(self, queue: str, action: str, cost: int) -> bool:
        with self._lock:
            if (second := int(time.monotonic())) != self._second:
                self._second, self._spent = second, Counter()
            if (limit := self.per_second) is not None and self._spent[queue, action] >= limit:
                self.throttled[queue] += 1
                return False
            self._spent[queue, action] += cost
            return True

    def _take_fault(self, action: str, fault: RequestFault) -> bool:
        with self._lock:
            if due := self.pending_faults.get(action) == fault:
                del self.pending_faults[action]
            return due


class _Handler(BaseHTTPRequestHandler):
    server: SqsProxy
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def handle(self) -> None:
        self.server.connections.add(self.connection)
        with suppress(OSError, Unavailable):  # a fault, a killed client or a removed server
            super().handle()
        self.server.connections.discard(self.connection)

    def log_message(self, *_: object) -> None:
        """Keep requests that a fault truncated out of the lab's output."""

    def do_POST(self) -> None:
        length = int(self.headers["Content-Length"] or 0)
        body = self.rfile.read(length)
        if not body or len(body) < length:
            raise ConnectionAbortedError
        if target := self.headers["X-Amz-Target"]:
            self._serve_sqs(target.rpartition(".")[2], json.loads(body))
        else:
            self._serve_sns(parse_sns(body))

    def _serve_sqs(self, action: str, request: Fields) -> None:
        status: int = HTTPStatus.OK
        try:
            reply = self.server.answer(action, request, sns=False)
        except ErrorReply as error:
            status, reply = error.status, {"__type": error.code, "message": error.text}
        self._respond(status, JSON, json.dumps(reply).encode())

    def _serve_sns(self, request: Fields) -> None:
        status: int = HTTPStatus.OK
        action = request["Action"]
        try:
            reply = {f"{action}Result": self.server.answer(action, request, sns=True)}
        except ErrorReply as error:
            status, reply = error.status, {"Error": {"Code": error.code, "Message": error.text}}
        self._respond(status, "text/xml", to_xml({"Response": reply}).encode())

    def _respond(self, status: int, content_type: str, body: bytes) -> None:
        self.send_response_only(status)
        self.send_header("Content-Type", content_type)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)
