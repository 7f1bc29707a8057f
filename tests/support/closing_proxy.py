"""A load balancer that ends connections: at once, during the login, or when they are idle."""

import selectors
import socket
import struct
import threading
import time
from contextlib import suppress
from urllib.parse import urlsplit

ENDINGS = ("close", "reset", "truncate", "error page")
_ERROR_PAGE = b"HTTP/1.1 503 Service Unavailable\r\nContent-Length: 0\r\n\r\n"
_POLL = 0.05


class ClosingProxy:
    """Uses blocking sockets, so that it can close one before its client has set it up."""

    def __init__(self, url):
        parts = urlsplit(url)
        self._server = (parts.hostname, parts.port)
        self._listener = socket.create_server(("127.0.0.1", 0))
        self._threads = [threading.Thread(target=self._accept)]
        self._is_stopped = False
        self.port = self._listener.getsockname()[1]
        self.url = url.replace(f"{parts.hostname}:{parts.port}", f"127.0.0.1:{self.port}", 1)
        self.ending = "close"
        self.max_replies = None
        """How many of the server's replies a connection gets; 0 also ends the open ones."""
        self.idle_timeout = None
        self.ended = 0

    def __enter__(self):
        self._threads[0].start()
        return self

    def __exit__(self, *_):
        self._is_stopped = True
        for thread in self._threads:
            thread.join()
        self._listener.close()

    def _accept(self):
        self._listener.settimeout(_POLL)
        while not self._is_stopped:
            with suppress(TimeoutError, ConnectionAbortedError):
                client, _ = self._listener.accept()
                if self.max_replies == 0:
                    self._end(client)
                    continue
                thread = threading.Thread(target=self._forward, args=(client,))
                thread.start()
                self._threads.append(thread)

    def _forward(self, client):
        selector = selectors.PollSelector()
        replies = 0
        used_at = time.monotonic()
        with suppress(OSError), client, socket.create_connection(self._server) as server:
            for end in (client, server):
                end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                selector.register(end, selectors.EVENT_READ)
            while not self._is_stopped:
                readable = [key.fileobj for key, _ in selector.select(_POLL)]
                is_idle = self.idle_timeout and time.monotonic() - used_at > self.idle_timeout
                if self.max_replies == 0 or (is_idle and not readable):
                    self._end(client)
                    return
                for source in readable:
                    data = source.recv(65_536)
                    if not data:
                        return
                    used_at = time.monotonic()
                    replies += source is server
                    if source is server and replies == self.max_replies:
                        self._end(client, data)
                        return
                    (client if source is server else server).sendall(data)

    def _end(self, client, reply=b""):
        self.ended += 1
        changed = {"truncate": reply[: len(reply) // 2], "error page": _ERROR_PAGE}
        with suppress(OSError), client:
            if self.ending == "reset":
                client.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
            if last := changed.get(self.ending, reply):
                client.sendall(last)
