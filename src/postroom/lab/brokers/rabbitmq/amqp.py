"""A minimal blocking AMQP client for verification, which shares no code with the driver."""

import socket
import time
from collections import deque
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from urllib.parse import unquote, urlsplit

from pamqp import commands, exceptions
from pamqp import frame as codec
from pamqp.base import Frame
from pamqp.body import ContentBody
from pamqp.header import ContentHeader, ProtocolHeader

from postroom.lab.errors import Unavailable

_TIMEOUT = 5.0
"""The reply timeout in seconds."""
_CHUNK = 65_536
_CHANNEL = 1


class NotFound(Unavailable):
    """There is no such queue or exchange."""


@dataclass(slots=True)
class Delivered:
    """A delivered message."""

    queue: str
    """The source queue, taken from the consumer tag."""
    properties: commands.Basic.Properties
    body: bytes = b""


class AmqpClient:
    """One connection with one channel. Connects on first use, and reconnects after a failure."""

    def __init__(self, url: str) -> None:
        """Use the virtual host in this URL, on the first of its nodes that is up."""
        parts = urlsplit(url)
        places = [urlsplit(f"//{one}") for one in parts.netloc.rpartition("@")[2].split(",")]
        self.nodes = [(one.hostname or "", one.port or 5672) for one in places]
        self._vhost = unquote(parts.path[1:]) or "/"
        self._login = (
            f"\0{unquote(parts.username or 'guest')}\0{unquote(parts.password or 'guest')}"
        )
        self._socket: socket.socket | None = None
        self._unread = b""
        self._method: commands.Basic.Deliver | None = None
        self._content: Delivered | None = None
        self._size = 0
        self._delivered: list[Delivered] = []

    @property
    def connected(self) -> bool:
        """Whether there is a connection, as far as is known."""
        return self._socket is not None

    def connect(self) -> None:
        """Connect, unless already connected. Raises Unavailable."""
        if self._socket is not None:
            return
        with self._translated():
            self._socket = self._open_socket()
            self._socket.sendall(ProtocolHeader(0, 9, 1).marshal())
            self._await(commands.Connection.Start)
            start = commands.Connection.StartOk(mechanism="PLAIN", response=self._login)
            tune = self._answer([start], commands.Connection.Tune, channel=0)
            # No heartbeats: nothing runs between calls to send them.
            ok = commands.Connection.TuneOk(tune.channel_max, tune.frame_max, 0)
            self._answer(
                [ok, commands.Connection.Open(self._vhost)], commands.Connection.OpenOk, channel=0
            )
            self._answer([commands.Channel.Open()], commands.Channel.OpenOk)

    def call[F: Frame](self, method: Frame, answer: type[F]) -> F:
        """Send a method and return its reply. Raises Missing or Unavailable."""
        self.connect()
        with self._translated():
            return self._answer([method], answer)

    def take(self) -> list[Delivered]:
        """Return the messages delivered since the last call."""
        taken, self._delivered = self._delivered, []
        return taken

    def close(self) -> None:
        """Disconnect; the server requeues the unacknowledged messages."""
        held, self._socket = self._socket, None
        self._unread, self._method, self._content, self._delivered = b"", None, None, []
        if held is not None:
            with suppress(OSError):
                held.shutdown(socket.SHUT_RDWR)
            held.close()

    def _open_socket(self) -> socket.socket:
        for node in self.nodes[:-1]:
            with suppress(OSError):
                return socket.create_connection(node, timeout=_TIMEOUT)
        return socket.create_connection(self.nodes[-1], timeout=_TIMEOUT)

    def _answer[F: Frame](
        self, methods: Sequence[Frame], answer: type[F], channel: int = _CHANNEL
    ) -> F:
        self._send(methods, channel)
        return self._await(answer)

    def _send(self, methods: Sequence[Frame], channel: int = _CHANNEL) -> None:
        if self._socket is not None:
            self._socket.sendall(b"".join(codec.marshal(each, channel) for each in methods))

    def _await[F: Frame](self, answer: type[F]) -> F:
        deadline = time.monotonic() + _TIMEOUT
        found: deque[F] = deque()
        while not found:
            for frame in self._read(deadline):
                match frame:
                    case commands.Channel.Close():
                        self._send([commands.Channel.CloseOk(), commands.Channel.Open()])
                        self._await(commands.Channel.OpenOk)
                        raise NotFound(frame.reply_text)
                    case commands.Connection.Close():
                        raise OSError(frame.reply_text)
                    case _ if isinstance(frame, answer):
                        found.append(frame)
        return found[0]

    def _read(self, deadline: float) -> list[Frame]:
        """Block until data arrives, collect deliveries, and return the other method frames."""
        if self._socket is None:
            raise OSError("not connected")
        self._socket.settimeout(max(deadline - time.monotonic(), 0.001))
        new = self._socket.recv(_CHUNK)
        if not new:
            raise OSError("the server has closed the connection")
        self._unread += new
        found: list[Frame] = []
        while True:
            try:
                size, _, frame = codec.unmarshal(self._unread)
            except exceptions.UnmarshalingException:
                return found
            self._unread = self._unread[size:]
            if isinstance(frame, commands.Basic.Deliver):
                self._method = frame
            elif isinstance(frame, Frame):
                found.append(frame)
            elif isinstance(frame, ContentHeader | ContentBody):
                self._add_content(frame)

    def _add_content(self, frame: ContentHeader | ContentBody) -> None:
        if isinstance(frame, ContentHeader) and self._method is not None:
            queue = getattr(self._method, "consumer_tag", "")
            self._content = Delivered(queue, frame.properties)
            self._size = frame.body_size
        elif isinstance(frame, ContentBody) and self._content is not None:
            self._content.body += frame.value
        if self._content is not None and len(self._content.body) >= self._size:
            self._delivered.append(self._content)
            self._content = None

    @contextmanager
    def _translated(self) -> Iterator[None]:
        try:
            yield
        except OSError as error:
            self.close()
            raise Unavailable(f"RabbitMQ: {str(error) or type(error).__name__}") from error
