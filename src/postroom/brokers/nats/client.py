"""Manage a broker's two connections: one for publishing, and one for everything else."""

import asyncio
from collections.abc import Awaitable, Callable

from postroom.broker import APPLY
from postroom.brokers.client import OnDemand
from postroom.brokers.nats.connection import Connection, Options, open_connection
from postroom.brokers.nats.jetstream import Api
from postroom.brokers.nats.publisher import Answers, Publishing
from postroom.errors import TopologyMissing


class Link(OnDemand[Connection]):
    """A connection to JetStream that is opened on demand."""

    def __init__(self, options: Options, name: str) -> None:
        """Connect with these options; `name` is the connection name shown by the server."""
        super().__init__(lambda: open_connection(options, name), patience=options.connect_timeout)
        self._options = options

    async def api(self) -> Api:
        """Return a JetStream API client. Raises BrokerUnavailable."""
        patience = self._options.connect_timeout.total_seconds()
        return Api(await self.connection(), timeout=patience)


class PublishingLink(Link):
    """A connection used only for publishing, so that a batch never delays acknowledgements."""

    def __init__(
        self,
        options: Options,
        name: str,
        *,
        stream: str,
        window: int,
        prepare: Callable[[Api], Awaitable[None]],
    ) -> None:
        """Publish to `stream`, with at most `window` unconfirmed messages.

        `prepare` is called for each new connection, before anything is published.
        """
        super().__init__(options, name)
        self._stream = stream
        self._window = window
        self._prepare = prepare
        self._opening = asyncio.Lock()
        self._publishing: Publishing | None = None

    async def publishing(self) -> Publishing:
        """Return the publisher, checking the stream once per connection.

        Raises BrokerUnavailable.
        """
        connection = await self.connection()
        async with self._opening:
            found = self._publishing
            if found is None or found.connection is not connection:
                api = await self.api()
                await self._prepare(api)
                await self.look(api)
                found = Publishing(connection, Answers(self._stream), window=self._window)
                self._publishing = found
            return found

    async def probe(self) -> None:
        """Check that JetStream responds and the stream exists. Raises BrokerUnavailable."""
        await self.publishing()
        await self.look(await self.api())

    async def look(self, api: Api) -> list[str]:
        """Return the stream's subjects. Raises TopologyMissing if the stream does not exist."""
        found = await api.stream(self._stream)
        if found is None:
            raise TopologyMissing(f"the stream {self._stream!r} does not exist; {APPLY}")
        return list(found["config"].get("subjects") or [])
