"""A stand-in for a schema registry: the part of its HTTP API that confluent-kafka's client uses."""

import json
import threading
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import unquote, urlsplit

from confluent_kafka.schema_registry import SchemaRegistryClient


class SchemaRegistry:
    """Serves on loopback inside a `with` block."""

    def __init__(self):
        self.schemas = []
        self.subjects = {}
        self.failure = None
        """The status of every response, "reset" to close each connection, or the bytes of a page
        that a proxy sends with status 200."""
        self.answering = threading.Event()
        """Requests wait while this is clear."""
        self.answering.set()
        self.asked = threading.Event()
        self._lock = threading.Lock()
        self._clients = []

    def __enter__(self):
        self._server = ThreadingHTTPServer(("127.0.0.1", 0), _Handler)
        self._server.registry = self
        self.url = f"http://127.0.0.1:{self._server.server_port}"
        threading.Thread(target=self._server.serve_forever, args=(0.01,), daemon=True).start()
        return self

    def __exit__(self, *_):
        self.answering.set()
        for client in self._clients:
            client.__exit__(None, None, None)
        self._server.shutdown()
        self._server.server_close()

    def client(self):
        """Return a new client, with empty caches and without retries."""
        self._clients.append(SchemaRegistryClient({"url": self.url, "max.retries": 0}))
        return self._clients[-1]

    def respond(self, path, body):
        match path:
            case ["subjects", subject, "versions"] if body:
                return 200, self._register(subject, body)
            case ["subjects", subject] | ["subjects", subject, "versions", _]:
                if subject in self.subjects:
                    return 200, self.subjects[subject]
                return 404, {"error_code": 40401, "message": "Subject not found"}
            case ["schemas", "ids", number]:
                if 0 < int(number) <= len(self.schemas):
                    return 200, self.schemas[int(number) - 1]
                return 404, {"error_code": 40403, "message": "Schema not found"}
        return 404, {"error_code": 404, "message": "HTTP 404 Not Found"}

    def _register(self, subject, schema):
        with self._lock:
            if schema not in self.schemas:
                self.schemas.append(schema)
            number = self.schemas.index(schema) + 1
            self.subjects[subject] = {**schema, "id": number, "subject": subject, "version": 1}
            return self.subjects[subject]


class _Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        registry = self.server.registry
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        registry.asked.set()
        registry.answering.wait()
        failure = registry.failure
        if failure == "reset":
            return
        if isinstance(failure, bytes):
            status, document = 200, failure
        elif failure:
            status, document = failure, {"error_code": failure, "message": "unavailable"}
        else:
            path = [unquote(part) for part in urlsplit(self.path).path.strip("/").split("/")]
            status, document = registry.respond(path, body and json.loads(body))
        data = document if isinstance(document, bytes) else json.dumps(document).encode()
        with suppress(ConnectionError):
            self.send_response(status)
            self.send_header("Content-Length", str(len(data)))
            self.end_headers()
            self.wfile.write(data)

    def do_POST(self):
        self.do_GET()

    def log_message(self, *_):
        pass
