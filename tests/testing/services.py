"""Local services for the tests of dual writes and repeated effects, and a reader of reports."""

import linecache
import re
from http.server import BaseHTTPRequestHandler, HTTPServer
from socketserver import StreamRequestHandler, TCPServer
from threading import Thread

import pytest
from celery import Celery

celery = Celery(broker="memory://", set_as_current=False)


@celery.task(name="shop.ship", shared=False)
def ship(*_):
    pass


def reported(error):
    """Return the source line and the text of each finding."""
    findings = re.findall(r"^(\S+):(\d+): (.*)\.$", str(error), re.MULTILINE)
    return [(linecache.getline(path, int(line)).strip(), text) for path, line, text in findings]


class Http(BaseHTTPRequestHandler):
    def do_POST(self):
        self.send_response(204)
        self.end_headers()

    do_GET = do_PUT = do_POST  # noqa: N815

    def log_message(self, *_):
        pass


class Smtp(StreamRequestHandler):
    def handle(self):
        self.wfile.write(b"220\r\n")
        for line in self.rfile:
            if line.lower() == b"data\r\n":
                self.wfile.write(b"354\r\n")
                while self.rfile.readline() not in {b".\r\n", b""}:
                    pass
            self.wfile.write(b"221\r\n" if line.lower() == b"quit\r\n" else b"250\r\n")


def serve(kind, handler):
    with kind(("127.0.0.1", 0), handler) as server, pytest.MonkeyPatch.context() as environment:
        environment.setenv("no_proxy", "*")
        Thread(target=server.serve_forever, args=[0.01]).start()
        yield f"127.0.0.1:{server.server_address[1]}"
        server.shutdown()


@pytest.fixture
def host():
    yield from serve(HTTPServer, Http)


@pytest.fixture
def smtp_host():
    yield from serve(TCPServer, Smtp)
