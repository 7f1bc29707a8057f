"""Endpoints and a proxy on loopback, behind a fake connect that can reach nothing else."""

import asyncio
import re
import socket
from contextlib import AsyncExitStack, closing, suppress

OK = b"HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nok"


class Network:
    """An address without a server is silent."""

    def __init__(self, loop):
        self.connects, self.requests, self.tunnels = [], [], []
        self.open_connections = set()
        self.respond = lambda _head: OK
        """Returns the raw response, or None to close the connection."""
        self._ports = {}
        self._servers = AsyncExitStack()
        self._connect = loop.create_connection

    async def create_connection(self, protocol, host, _port, **_options):
        self.connects.append(host)
        if host not in self._ports:
            await asyncio.Event().wait()
        transport, connection = await self._connect(protocol, "127.0.0.1", self._ports[host])
        # On loopback the kernel would take megabytes at once, unlike on a network.
        transport.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 2**16)
        return transport, connection

    async def listen(self, address, serve, tls=None):
        async def accept(reader, writer):
            self.open_connections.add(task := asyncio.current_task())
            with suppress(OSError, EOFError, asyncio.CancelledError):
                await serve(reader, writer)
            writer.transport.abort()
            self.open_connections.remove(task)

        server = await asyncio.start_server(accept, "127.0.0.1", 0, ssl=tls)
        await self._servers.enter_async_context(server)
        self._ports[address] = server.sockets[0].getsockname()[1]

    async def endpoint(self, reader, writer):
        while True:
            head = (await reader.readuntil(b"\r\n\r\n")).decode()
            await reader.readexactly(int(re.search(r"(?i)content-length: (\d+)", head)[1]))
            self.requests.append(head)
            if (response := self.respond(head)) is None:
                return
            writer.write(response)

    async def proxy(self, reader, writer):
        self.tunnels.append(head := (await reader.readuntil(b"\r\n\r\n")).decode())
        host = head.split()[1].rpartition(":")[0]
        if host not in self._ports:
            writer.write(b"HTTP/1.1 403 Forbidden\r\n\r\n")
            return
        far_reader, far_writer = await asyncio.open_connection(host, 0)
        writer.write(b"HTTP/1.1 200 OK\r\n\r\n")
        await asyncio.gather(_copy(reader, far_writer), _copy(far_reader, writer))

    async def aclose(self):
        for task in self.open_connections:
            task.cancel()
        await asyncio.gather(*self.open_connections)
        await self._servers.aclose()


async def _copy(reader, writer):
    with closing(writer):
        while chunk := await reader.read(2**16):
            writer.write(chunk)
