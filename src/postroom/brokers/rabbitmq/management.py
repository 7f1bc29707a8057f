"""Read bindings from RabbitMQ's management API."""

import json
from base64 import b64encode
from contextlib import closing
from dataclasses import replace
from http import HTTPStatus
from http.client import HTTPConnection, HTTPException, HTTPSConnection
from urllib.parse import quote, urlsplit

from postroom.brokers.rabbitmq.link import Options
from postroom.brokers.tls import Tls
from postroom.errors import BrokerUnavailable


class Management:
    """A blocking client that uses the credentials and certificates of the AMQP connection."""

    def __init__(self, url: str, options: Options) -> None:
        """Take a base URL, or a port on the first node. Raises ValueError."""
        if url.isdecimal():
            node = replace(options.address, port=int(url), others=())
            url = f"{'https' if node.secure else 'http'}://{node.place}"
        self._url = urlsplit(url)
        if self._url.scheme not in {"http", "https"} or not self._url.hostname or "@" in url:
            raise ValueError("management must be a port, or an http(s) URL without a user")
        self._options = options

    def routing_keys(self, exchange: str, queue: str) -> set[str]:
        """Return the keys that bind the queue to the exchange. Raises BrokerUnavailable."""
        address = self._options.address
        parts = ("api", "bindings", address.vhost, "e", exchange, "q", queue)
        path = "/".join([self._url.path.rstrip("/"), *(quote(part, safe="") for part in parts)])
        login = b64encode(f"{address.username}:{address.password}".encode()).decode()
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
