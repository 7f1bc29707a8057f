"""Check and repair the bindings of a group's queue.

AMQP cannot list bindings, but it can test whether an exchange exists. So each binding that Postroom
creates is recorded by a marker: an internal exchange that carries no messages, and that RabbitMQ
deletes together with the queue. One more marker per group is deleted together with the exchange.
The management API, if configured, is asked instead.
"""

import asyncio
import json
from base64 import b64encode
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Sequence
from contextlib import asynccontextmanager, closing, suppress
from http import HTTPStatus
from http.client import HTTPConnection, HTTPException, HTTPSConnection
from urllib.parse import quote, urlsplit

from pamqp import commands
from pamqp.base import Frame

from postroom.brokers.rabbitmq.channel import ChannelLost
from postroom.brokers.rabbitmq.client import MISSING, REFUSED, Options, call_all, passive
from postroom.brokers.rabbitmq.connection import Connection
from postroom.brokers.rabbitmq.topology import Names, route
from postroom.brokers.tls import Tls
from postroom.diagnostics import Problem
from postroom.errors import BrokerUnavailable, SettingsError, TopologyMissing

_APPLY = "run `postroom topology MODULE:CONSUMER --apply`"
_MAX_KEY_BYTES = 255


class Management:
    """A blocking client that uses the credentials and certificates of the AMQP connection."""

    def __init__(self, url: str, options: Options) -> None:
        """Take a base URL, or a port on the first node. Raises ValueError."""
        if url.isdecimal():
            host = options.url.servers[0].rpartition(":")[0]
            url = f"{'https' if options.url.secure else 'http'}://{host}:{int(url)}"
        self._url = urlsplit(url)
        if self._url.scheme not in {"http", "https"} or not self._url.hostname or "@" in url:
            raise ValueError("management must be a port, or an http(s) URL without a user")
        self._options = options

    def routing_keys(self, names: Names, group: str) -> set[str]:
        """Return the keys that bind the group to the exchange. Raises BrokerUnavailable."""
        url = self._options.url
        kind = "q" if names.partitions is None else "e"
        parts = ("api", "bindings", url.vhost, "e", names.exchange, kind, names.destination(group))
        path = "/".join([self._url.path.rstrip("/"), *(quote(part, safe="") for part in parts)])
        login = b64encode(f"{url.username}:{url.password}".encode()).decode()
        api = f"the management API at {self._url.netloc}"
        try:
            with closing(self._connection()) as connection:
                connection.request("GET", path, headers={"Authorization": f"Basic {login}"})
                with connection.getresponse() as response:
                    if response.status != HTTPStatus.OK:
                        raise BrokerUnavailable(f"{api} answered HTTP {response.status}")
                    return {binding["routing_key"] for binding in json.load(response)}
        except (OSError, HTTPException, ValueError, TypeError, KeyError) as error:
            raise BrokerUnavailable(f"{api} cannot be read: {error}") from error

    def _connection(self) -> HTTPConnection:
        timeout = self._options.connect_timeout.total_seconds()
        if self._url.scheme == "http":
            return HTTPConnection(self._url.netloc, timeout=timeout)
        context = (self._options.tls or Tls()).context()
        return HTTPSConnection(self._url.netloc, timeout=timeout, context=context)


class Bindings:
    """The bindings between one exchange and the queues of its groups."""

    def __init__(
        self,
        names: Names,
        connect: Callable[[], Awaitable[Connection]],
        management: Management | None,
    ) -> None:
        """Use the connection that `connect` returns."""
        self._names = names
        self._connect = connect
        self._management = management

    async def check(self, group: str, topics: Sequence[str], *, repair: bool) -> list[Problem]:
        """Return why the group may miss some topics. With `repair`, bind them if permitted."""
        names = self._names
        if not topics or not await passive(await self._connect(), names.member_count(group)):
            return []
        if any(len(topic.encode()) > _MAX_KEY_BYTES for topic in topics):
            problem = f"a topic of {self._title(group)} is too long for a routing key"
            return [Problem(problem=problem, fix=f"use at most {_MAX_KEY_BYTES} bytes")]
        if repair and await self._exists(names.applying_marker(group)):
            if await self._verify(group, topics):
                raise TopologyMissing(
                    f"{self._title(group)} is still being bound; if that was interrupted, {_APPLY}"
                )
            return []
        if repair and await self._succeed(
            *(route(names, group, names.exchange, topic).method for topic in topics)
        ):
            await self.mark(group, topics)
            return []
        return await self._verify(group, topics)

    @asynccontextmanager
    async def repairs_suspended(self, groups: Collection[str]) -> AsyncIterator[None]:
        """Keep consumers from binding these groups, if permitted, until the block ends.

        One that bound its new queue early would make a topic routable before the others have it.
        """
        markers = [self._names.applying_marker(group) for group in groups]
        try:
            for marker in markers if len(markers) > 1 else ():
                await self._succeed(declare_marker(marker))
            yield
        except (SettingsError, BrokerUnavailable):
            with suppress(BrokerUnavailable, ChannelLost):
                await self._delete(markers)
            raise
        await self._delete(markers)  # also those of an interrupted run

    async def _delete(self, markers: Sequence[str]) -> None:
        for marker in markers:
            await self._succeed(commands.Exchange.Delete(exchange=marker))

    async def _verify(self, group: str, topics: Sequence[str]) -> list[Problem]:
        if self._management is None:
            return await self._check_markers(group, topics)
        try:
            bound = await asyncio.to_thread(self._management.routing_keys, self._names, group)
        except BrokerUnavailable as error:
            fix = "correct the `management` option, and give the user the tag `management`"
            unread = Problem(problem=error.reason, fix=fix)
            return [unread, *await self._check_markers(group, topics)]
        if missing := [topic for topic in topics if topic not in bound]:
            problem = f"{self._title(group)} has no binding for {', '.join(missing)}"
            return [Problem(problem=f"{problem}, so it misses those messages", fix=_APPLY)]
        return []

    async def mark(self, group: str, topics: Sequence[str]) -> None:
        """Record, if permitted, that these topics are bound."""
        methods: list[Frame] = []
        for topic in topics:
            marker = self._names.marker(group, topic)
            methods += (declare_marker(marker), route(self._names, group, marker, topic).method)
        marker = self._names.marker(group, None)
        await self._succeed(
            *methods,
            declare_marker(marker),
            commands.Exchange.Bind(destination=self._names.exchange, source=marker),
        )

    async def unmark(self, group: str, topics: Sequence[str] | None) -> None:
        """Delete, if permitted, the markers of these topics, or the marker of the whole group."""
        keys: Sequence[str | None] = [None] if topics is None else topics
        await self._delete([self._names.marker(group, topic) for topic in keys])

    async def _is_marked(self, group: str, topic: str | None) -> bool:
        return await self._exists(self._names.marker(group, topic))

    async def _exists(self, marker: str) -> bool:
        return await self._succeed(commands.Exchange.Declare(exchange=marker, passive=True))

    async def _check_markers(self, group: str, topics: Sequence[str]) -> list[Problem]:
        missing = topics
        if await self._is_marked(group, None):
            missing = [topic for topic in topics if not await self._is_marked(group, topic)]
        if not missing:
            return []
        return [
            Problem(
                problem=f"{self._title(group)} has no recorded binding for "
                f"{', '.join(missing)}, so it may miss those messages",
                fix=f"{_APPLY} as a user with permissions on postroom.*; if another tool creates "
                "the bindings, add ?management=PORT to the broker URL to verify them",
            )
        ]

    async def _succeed(self, *methods: Frame) -> bool:
        """Send the methods; return False if one is not permitted or names something missing."""
        connection = await self._connect()
        try:
            await call_all(connection, *methods)
        except ChannelLost as lost:
            if lost.closed.code not in {MISSING, REFUSED}:
                raise
            return False
        return True

    def _title(self, group: str) -> str:
        kind = "queue" if self._names.partitions is None else "exchange"
        return f"the {kind} {self._names.destination(group)!r}"


def declare_marker(name: str) -> Frame:
    """Return the method that creates a marker, which is deleted with its last binding."""
    return commands.Exchange.Declare(exchange=name, durable=True, auto_delete=True, internal=True)
