"""Read what AMQP cannot show from the management API: bindings, arguments and policies."""

import asyncio
import json
from base64 import b64encode
from collections.abc import Callable
from contextlib import closing
from http import HTTPStatus
from http.client import HTTPConnection, HTTPException, HTTPSConnection
from typing import Any
from urllib.parse import quote, urlsplit

from postroom.brokers.rabbitmq.client import Options
from postroom.brokers.rabbitmq.topology import Binding, Names
from postroom.brokers.tls import Tls
from postroom.errors import BrokerUnavailable

ENABLE = "add ?management=PORT to the broker URL"


class Management:
    """A client that uses the credentials and certificates of the AMQP connection."""

    def __init__(self, url: str, options: Options) -> None:
        """Take a base URL, or a port on the first node. Raises ValueError."""
        if url.isdecimal():
            host = options.url.servers[0].rpartition(":")[0]
            url = f"{'https' if options.url.secure else 'http'}://{host}:{int(url)}"
        self._url = urlsplit(url)
        if self._url.scheme not in {"http", "https"} or not self._url.hostname or "@" in url:
            raise ValueError("management must be a port, or an http(s) URL without a user")
        self._options = options

    async def bindings(self, names: Names, group: str) -> set[Binding]:
        """Return the bindings of a group's queue or router. Raises BrokerUnavailable."""
        to = names.destination(group)
        path = ["queues", to, "bindings"]
        if names.partitions is not None:
            path = ["exchanges", to, "bindings", "destination"]
        return await asyncio.to_thread(lambda: self._get(_bindings, *path))

    async def settings(self, kind: str, name: str, *, statistics: bool = True) -> dict[str, Any]:
        """Return the description of a queue or an exchange. Raises BrokerUnavailable."""
        query = "" if statistics else "?disable_stats=true"
        return await asyncio.to_thread(self._get, dict[str, Any], f"{kind}s", name, query=query)

    def _get[T](self, parse: Callable[[Any], T], resource: str, *names: str, query: str = "") -> T:
        url = self._options.url
        parts = ("api", resource, url.vhost, *names)
        path = "/".join([self._url.path.rstrip("/"), *(quote(part, safe="") for part in parts)])
        login = b64encode(f"{url.username}:{url.password}".encode()).decode()
        api = f"the management API at {self._url.netloc}"
        try:
            with closing(self._connection()) as connection:
                connection.request("GET", path + query, headers={"Authorization": f"Basic {login}"})
                with connection.getresponse() as response:
                    if response.status != HTTPStatus.OK:
                        raise BrokerUnavailable(f"{api} answered HTTP {response.status}")
                    return parse(json.load(response))
        except (OSError, HTTPException, ValueError, TypeError, KeyError) as error:
            raise BrokerUnavailable(f"{api} cannot be read: {error}") from error

    def _connection(self) -> HTTPConnection:
        timeout = self._options.connect_timeout.total_seconds()
        if self._url.scheme == "http":
            return HTTPConnection(self._url.netloc, timeout=timeout)
        context = (self._options.tls or Tls()).context()
        return HTTPSConnection(self._url.netloc, timeout=timeout, context=context)


def _bindings(rows: list[dict[str, Any]]) -> set[Binding]:
    bindings = set()
    for row in rows:
        arguments = tuple(
            (name, value if isinstance(value, int) else str(value))
            for name, value in sorted(dict(row["arguments"]).items())
        )
        # Exchanges that route by key ignore the arguments.
        key = row["routing_key"]
        bindings.add(Binding(row["source"], key, () if key else arguments))
    return bindings
