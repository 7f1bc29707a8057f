"""A TCP proxy that can drop, delay, throttle or reset traffic."""

import asyncio
import contextlib
import socket
import struct
import threading
from collections.abc import Callable, Coroutine
from enum import Enum, auto
from types import TracebackType
from typing import Any, Self

_CHUNK = 65_536
_RESET = struct.pack("ii", 1, 0)


class Mode(Enum):
    """How the proxy treats data and new connections."""

    FORWARD = auto()
    """Bytes pass both ways."""
    SILENT = auto()
    """Data is silently dropped, as by a pulled cable or a firewall."""
    REFUSED = auto()
    """New connections are reset at once; open ones are reset too."""


class Proxy:
    """Forwards a free loopback port to a server, in its own thread.

    Example:
        with Proxy("127.0.0.1", 5432) as proxy:
            connect(port=proxy.port)
            proxy.silence()
    """

    def __init__(self, host: str, port: int, *, at: int = 0) -> None:
        """Forward to `host` and `port`; `at` is the port to listen on, or 0 for any."""
        self._target = (host, port)
        self._at = at
        self._mode = Mode.FORWARD
        self._left: int | None = None
        """Chunks left to forward before going silent; None if that is not scheduled."""
        self._delay = 0.0
        self._rate: float | None = None
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._loop.run_forever, name="postroom-proxy")
        self._server: asyncio.Server | None = None
        self._tasks: set[asyncio.Task[None]] = set()
        self._sockets: set[asyncio.StreamWriter] = set()
        self.port = 0
        self.passed = 0
        """Bytes forwarded, in both directions."""

    def __enter__(self) -> Self:
        """Start listening."""
        self._thread.start()
        self._run(self._open())
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        """Close everything."""
        self._run(self._close())
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join()
        self._loop.close()

    def silence(self, *, after: int = 0) -> None:
        """Silently drop all data, on open and new connections.

        The next `after` chunks are still forwarded, counted over all connections and both
        directions.
        """
        self._call(lambda: self._silence(after))

    def refuse(self) -> None:
        """Reset every open connection, and each new one."""
        self._call(lambda: self._set(Mode.REFUSED))
        self._call(self._reset)

    def reset(self) -> None:
        """Reset every open connection, but accept new ones."""
        self._call(self._reset)

    def restore(self) -> None:
        """Forward new connections again, and reset the open ones, which may have lost data."""
        self._call(self._restore)

    def redirect(self, port: int) -> None:
        """Lead new connections to another port; open ones stay, as after a change in DNS."""
        self._target = (self._target[0], port)

    def slow(self, seconds: float) -> None:
        """Delay every chunk by `seconds`."""
        self._delay = seconds

    def throttle(self, rate: float | None) -> None:
        """Limit each direction of each connection to `rate` bytes per second; None lifts it."""
        self._rate = rate

    def _set(self, mode: Mode) -> None:
        self._mode, self._left = mode, None

    def _restore(self) -> None:
        # Do both in one loop iteration, so that a client that reconnects at once is not silenced.
        self._set(Mode.FORWARD)
        self._reset()

    def _silence(self, after: int) -> None:
        if after:
            self._left = after
        else:
            self._set(Mode.SILENT)

    def _count_down(self) -> None:
        if self._left is not None:
            self._silence(self._left - 1)

    def _reset(self) -> None:
        for writer in tuple(self._sockets):
            _abort(writer)

    async def _open(self) -> None:
        self._server = await asyncio.start_server(self._serve, "127.0.0.1", self._at)
        self.port = self._server.sockets[0].getsockname()[1]

    async def _close(self) -> None:
        listening = () if self._server is None else self._server.sockets
        for each in listening:
            self._loop.remove_reader(each.fileno())
        # A newly accepted connection gets its task only some loop iterations later.
        while others := asyncio.all_tasks() - {asyncio.current_task()}:
            self._reset()
            for task in tuple(self._tasks):
                task.cancel()
            await asyncio.wait(others, return_when=asyncio.FIRST_COMPLETED)
        if self._server is not None:
            self._server.close()
        # Aborted sockets are closed in the next loop iteration.
        await asyncio.sleep(0)

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        if (task := asyncio.current_task()) is not None:
            self._tasks.add(task)
            task.add_done_callback(self._tasks.discard)
        try:
            await self._forward(reader, writer)
        except asyncio.CancelledError:
            # The cancellation is expected, and asyncio would log it.
            return
        finally:
            _abort(writer)

    async def _forward(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        if self._mode is Mode.REFUSED:
            return
        try:
            upstream_reader, upstream_writer = await asyncio.open_connection(*self._target)
        except OSError:
            return
        ends = (writer, upstream_writer)
        self._sockets.update(ends)
        pumps = [
            asyncio.ensure_future(self._pump(reader, upstream_writer)),
            asyncio.ensure_future(self._pump(upstream_reader, writer)),
        ]
        try:
            await asyncio.wait(pumps, return_when=asyncio.FIRST_COMPLETED)
        finally:
            for pump in pumps:
                pump.cancel()
            await asyncio.wait(pumps)
            for end in ends:
                _abort(end)
                self._sockets.discard(end)

    async def _pump(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.suppress(OSError):
            while chunk := await reader.read(self._read_size()):
                if self._delay:
                    await asyncio.sleep(self._delay)
                if self._rate is not None:
                    await asyncio.sleep(len(chunk) / self._rate)
                if self._mode is Mode.SILENT:
                    continue
                self._count_down()
                writer.write(chunk)
                await writer.drain()
                self.passed += len(chunk)

    def _read_size(self) -> int:
        """Return the read size: 50 ms of data when throttled."""
        return _CHUNK if self._rate is None else max(int(self._rate / 20), 1)

    def _call(self, work: Callable[[], None]) -> None:
        async def called() -> None:
            work()

        self._run(called())

    def _run(self, work: Coroutine[Any, Any, None]) -> None:
        asyncio.run_coroutine_threadsafe(work, self._loop).result(10)


def _abort(writer: asyncio.StreamWriter) -> None:
    """Close with RST instead of FIN, like a host that has lost the connection's state."""
    connection = writer.get_extra_info("socket")
    if connection is not None and connection.fileno() >= 0:
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _RESET)
    writer.transport.abort()
