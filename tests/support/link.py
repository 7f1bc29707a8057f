"""A network link with small buffers, so that data waits in the server as it does on a real one."""

import re
import socket
import threading
import time
from contextlib import suppress

_BUFFER = 8192
_ADDRESS = re.compile(r"127\.0\.0\.1:(\d+)")


class Link:
    """Forwards to the first loopback address in a URL; `url` has the link's own."""

    def __init__(self, url):
        address = _ADDRESS.search(url)
        self._server = ("127.0.0.1", int(address[1]))
        self._listener = socket.create_server(("127.0.0.1", 0))
        self._listener.settimeout(0.05)
        self.url = url.replace(address[0], f"127.0.0.1:{self._listener.getsockname()[1]}", 1)
        self.before_request = self.before_reply = lambda _data: None
        """Called with each chunk, in the thread that forwards it; they may sleep."""
        self._pairs = []
        self._abandoned = set()
        self._is_closed = False
        self._accepting = threading.Thread(target=self._accept)

    def __enter__(self):
        self._accepting.start()
        return self

    def __exit__(self, *_):
        self._is_closed = True
        self._accepting.join()
        self._listener.close()
        self.reset()
        for pair in self._pairs:
            for end in pair:
                end.close()

    def limit(self, bytes_per_second):
        self.before_reply = lambda data: time.sleep(len(data) / bytes_per_second)

    def lose(self):
        """End the connections for their clients only; the server learns of it at `notice`."""
        for client, server in list(self._pairs):
            self._abandoned.add(server)
            _shut_down(client)

    def notice(self):
        _shut_down(*self._abandoned)

    def reset(self):
        """End the connections at both ends."""
        for pair in list(self._pairs):
            _shut_down(*pair)

    def _accept(self):
        while not self._is_closed:
            with suppress(TimeoutError):
                client, _ = self._listener.accept()
                server = socket.socket()
                server.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, _BUFFER)
                server.connect(self._server)
                for end in (client, server):
                    end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                self._pairs.append((client, server))
                for way in ((client, server, "before_request"), (server, client, "before_reply")):
                    threading.Thread(target=self._forward, args=way, daemon=True).start()

    def _forward(self, source, target, hook):
        with suppress(OSError):
            while data := source.recv(_BUFFER):
                getattr(self, hook)(data)
                target.sendall(data)
        _shut_down(*({source, target} - self._abandoned))


def _shut_down(*ends):
    for end in ends:
        with suppress(OSError):
            end.shutdown(socket.SHUT_RDWR)
