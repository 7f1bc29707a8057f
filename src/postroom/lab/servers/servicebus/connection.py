"""One AMQP connection: a TCP socket joined to Proton's protocol engine."""

import asyncio
from collections.abc import Callable
from typing import Any, cast

import proton
from proton import Event

from postroom._internal.logs import get_logger
from postroom.lab.servers.servicebus.access import path_of
from postroom.lab.servers.servicebus.errors import Refused
from postroom.lab.servers.servicebus.links import Link, ReceiverLink, RequestLink, SenderLink
from postroom.lab.servers.servicebus.namespace import Namespace
from postroom.lab.servers.servicebus.operations import CBS, MANAGEMENT, Client

_LOG = get_logger(__name__)
_MAX_FRAME = 64 * 1024


class Connection(asyncio.Protocol):
    """Serves one client. An unexpected error is logged and ends only this connection."""

    def __init__(self, namespace: Namespace, connections: set[Connection]) -> None:
        """The connection is in `connections` while it is open."""
        self._connections = connections
        self._client = Client(namespace)
        self._loop = asyncio.get_running_loop()
        self._links: dict[Any, Link] = {}
        self._write_due = False
        self._ended = False
        self._heartbeat: asyncio.TimerHandle | None = None
        self._socket: asyncio.Transport
        self._events: Any = proton.Collector()
        self._amqp: Any = proton.Connection()
        self._amqp.collect(self._events)
        self._engine: Any = proton.Transport(proton.Transport.SERVER)
        self._engine.max_frame_size = _MAX_FRAME
        self._engine.bind(self._amqp)

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Register the connection."""
        self._socket = cast("asyncio.Transport", transport)
        self._connections.add(self)

    def data_received(self, data: bytes) -> None:
        """Process the client's frames."""
        self._guarded(lambda: self._read(data))

    def connection_lost(self, exc: Exception | None) -> None:  # noqa: ARG002
        """Free the connection's sessions and its Proton objects."""
        self._connections.discard(self)
        if self._heartbeat is not None:
            self._heartbeat.cancel()
        self._close_links(list(self._links))
        self._engine.unbind()
        self._events.release()

    def uses(self, prefix: str) -> bool:
        """Return whether the connection has a link to an entity with this prefix."""
        return any(link.path.startswith(prefix) for link in self._links.values())

    def cut(self) -> None:
        """Drop the TCP connection without an AMQP close."""
        self._socket.abort()
        self._close_links(list(self._links))

    def _guarded(self, action: Callable[[], None]) -> None:
        if self._socket.is_closing():
            return
        try:
            action()
        except Exception:  # noqa: BLE001 - other connections go on
            _LOG.exception("closing a connection after an error")
            self._socket.abort()

    def _read(self, data: bytes) -> None:
        while data and (capacity := self._engine.capacity()) > 0:
            self._engine.push(data[:capacity])
            data = data[capacity:]
        self._write()

    def _changed(self) -> None:
        if not self._write_due:
            self._write_due = True
            self._loop.call_soon(self._guarded, self._write)

    def _write(self) -> None:
        """Handle the engine's events and write its output, until there is neither."""
        self._write_due = True
        while True:
            while (event := self._events.peek()) is not None:
                self._handle(event)
                self._events.pop()
            if (pending := self._engine.pending()) <= 0:
                break
            self._socket.write(bytes(self._engine.peek(pending)))
            self._engine.pop(pending)
        self._write_due = False
        if pending < 0:
            self._socket.close()

    def _tick(self) -> None:
        """Send the empty frames that the client's idle timeout asks for."""
        now = self._loop.time()
        if deadline := self._engine.tick(now):
            self._heartbeat = self._loop.call_later(deadline - now, self._guarded, self._tick)
        self._changed()

    def _handle(self, event: Any) -> None:
        match event.type:
            case Event.DELIVERY | Event.LINK_FLOW:
                self._use_link(event)
            case Event.CONNECTION_REMOTE_OPEN:
                self._amqp.container = "servicebus-stand-in"
                self._amqp.open()
                self._tick()
            case Event.SESSION_REMOTE_OPEN:
                event.session.open()
            case Event.LINK_REMOTE_OPEN:
                self._attach(event.link)
            case Event.LINK_REMOTE_CLOSE | Event.LINK_REMOTE_DETACH:
                self._close_links([event.link])
            case Event.SESSION_REMOTE_CLOSE:
                self._close_links([one for one in self._links if one.session == event.session])
                event.session.close()
                self._ended = True
            case Event.CONNECTION_REMOTE_CLOSE:
                self._close_links(list(self._links))
                self._amqp.close()
            # While it closes, the SDK detaches links of a session that it has already ended.
            case Event.TRANSPORT_ERROR if not self._ended:
                _LOG.error("closing a connection after an error: %s", self._engine.condition)

    def _attach(self, end: Any) -> None:
        path = path_of((end.remote_source if end.is_sender else end.remote_target).address or "")
        kind: type[Link]
        if path == CBS or path.endswith(MANAGEMENT):
            kind = Link if end.is_sender else RequestLink
        else:
            kind = ReceiverLink if end.is_sender else SenderLink
        link = self._links[end] = kind(end, path, self._client, self._changed)
        try:
            link.attach()
        except Refused as error:
            link.close(error)

    def _use_link(self, event: Any) -> None:
        link = self._links.get(event.link)
        if link is None or link.closed:
            return
        if event.type == Event.LINK_FLOW:
            link.on_flow()
        elif not isinstance(link, RequestLink):
            link.on_delivery(event.delivery)
        elif (request := link.read_request(event.delivery)) is not None:
            response = self._client.answer(link.path, request)
            for end, other in reversed(self._links.items()):
                if end.is_sender and other.path == link.path and not other.closed:
                    other.respond(response)
                    break

    def _close_links(self, ends: list[Any]) -> None:
        for end in ends:
            if link := self._links.pop(end, None):
                link.close()
