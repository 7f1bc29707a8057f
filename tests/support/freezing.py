"""A proxy that makes its clients look frozen to the server, at an exact point of the protocol."""

import asyncio
from contextlib import asynccontextmanager, suppress
from urllib.parse import urlsplit


class Freezer:
    """Once frozen, it forwards nothing, not even a disconnect, and stops reading results."""

    def __init__(self, url):
        self._target = urlsplit(url)
        self._cut = lambda _data: None
        self._tasks = set()
        self.frozen = asyncio.Event()
        self.url = ""

    def freeze_at(self, text, *, unsent=0):
        """Freeze after the client's write that contains `text`, without its last `unsent` bytes."""
        self._cut = lambda data: len(data) - unsent if text in data else None

    def freeze_after(self, size):
        """Freeze when clients have sent `size` more bytes."""

        def cut(data):
            nonlocal size
            size -= len(data)
            return len(data) + size if size <= 0 else None

        self._cut = cut

    def _accept(self, reader, writer):
        self._tasks.add(asyncio.create_task(self._serve(reader, writer)))

    async def _serve(self, from_client, to_client):
        writers, pumps = [to_client], []
        try:
            address = self._target.hostname, self._target.port
            from_server, to_server = await asyncio.open_connection(*address)
            writers.append(to_server)
            pumps.append(asyncio.create_task(self._pump(from_client, to_server, outgoing=True)))
            pumps.append(asyncio.create_task(self._pump(from_server, to_client, outgoing=False)))
            await asyncio.wait(pumps, return_when=asyncio.FIRST_COMPLETED)
            if self.frozen.is_set():
                # The client fails at once, which saves the test its timeout.
                to_client.transport.abort()
                await asyncio.Future()
        finally:
            for pump in pumps:
                pump.cancel()
            for writer in writers:
                writer.transport.abort()

    async def _pump(self, reader, writer, *, outgoing):
        with suppress(OSError):
            while (data := await reader.read(65_536)) and not self.frozen.is_set():
                end = self._cut(data) if outgoing else None
                writer.write(data[:end])
                if end is not None:
                    self.frozen.set()
                    return
                await writer.drain()


@asynccontextmanager
async def freezer(url):
    """Yield a `Freezer` whose `url` leads to the server of this one."""
    proxy, parts = Freezer(url), urlsplit(url)
    server = await asyncio.start_server(proxy._accept, "127.0.0.1", 0)
    login = parts.netloc.rpartition("@")[0]
    port = server.sockets[0].getsockname()[1]
    proxy.url = parts._replace(netloc=f"{login}@127.0.0.1:{port}").geturl()
    try:
        yield proxy
    finally:
        server.close()
        for task in proxy._tasks:
            task.cancel()
        await asyncio.gather(*proxy._tasks, return_exceptions=True)
