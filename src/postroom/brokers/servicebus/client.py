"""Create the SDK's senders and receivers, and limit how long their calls and closing can take.

Each sender and receiver has a connection of its own, and only one task may use it at a time.
"""

import asyncio
import ssl
from collections.abc import AsyncIterator, Awaitable, Coroutine
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from functools import cached_property
from typing import Any

import certifi
from azure.core.exceptions import AzureError
from azure.servicebus import ServiceBusSubQueue
from azure.servicebus.aio import ServiceBusClient, ServiceBusReceiver, ServiceBusSender

from postroom._internal.tasks import discard_error
from postroom.brokers.client import CLOSED
from postroom.brokers.servicebus import sdk_logs
from postroom.brokers.servicebus.credentials import Tokens
from postroom.brokers.servicebus.errors import token_error, unavailable
from postroom.brokers.servicebus.names import Names, Source
from postroom.brokers.servicebus.url import Address
from postroom.brokers.tls import Tls
from postroom.errors import BrokerUnavailable

_CLOSE_TIMEOUT = 3.0


@dataclass(frozen=True, slots=True, kw_only=True)
class Options:
    """How to reach a namespace."""

    address: Address
    names: Names
    credential: object = None
    """A token credential, which is used if the address has no secret."""
    timeout: float
    """Seconds for connecting, and for any other request."""
    cacertfile: str | None = None
    management_port: int | None = None
    """An emulator's HTTP port."""


class Link[H: (ServiceBusSender, ServiceBusReceiver)]:
    """A sender or receiver."""

    def __init__(self, sdk: H, namespace: Namespace) -> None:
        self.sdk: H = sdk
        self.closed = False
        self._namespace = namespace
        self._connection: object = None
        self._call: asyncio.Future[Any] | None = None

    async def open(self, extra: float = 0) -> None:
        """Connect and attach within `extra` seconds beyond the usual timeout, or else close."""
        # Closing at once saves the second that the SDK takes to report a refused token.
        with sdk_logs.recording(self.close) as conditions:
            try:
                await self.call(self.sdk.__aenter__(), self._namespace.timeout + extra)
            except BaseException as error:
                self.close()
                if conditions and isinstance(error, Exception):
                    raise token_error(conditions[-1]) from None
                raise

    async def call[T](self, work: Coroutine[Any, Any, T], timeout: float | None = None) -> T:
        """Run a method of `sdk`. A timeout raises TimeoutError and closes the link.

        The call has its own task, because the SDK can ignore a cancellation or delay it by seconds.
        """
        if self.closed:
            work.close()
            raise BrokerUnavailable(CLOSED)
        call = asyncio.create_task(work, context=sdk_logs.quiet_context())
        self._call = call
        asyncio.get_running_loop().call_soon(self._note_connection)  # after its first step
        call.add_done_callback(discard_error)
        try:
            await asyncio.wait((call,), timeout=timeout or self._namespace.timeout)
        finally:
            if not call.done():
                self.close()
        if not call.done():
            raise TimeoutError
        if call.cancelled():
            raise BrokerUnavailable(CLOSED)
        return call.result()

    def close(self) -> None:
        """Close in the background, which takes the SDK up to a second; idempotent."""
        if not self.closed:
            self.closed = True
            self._namespace.forget(self, self._close())

    async def _close(self) -> None:
        try:
            if self._call is not None:
                await _cancel(self._call)
            closing = asyncio.ensure_future(self.sdk.close())
            closing.add_done_callback(discard_error)
            await asyncio.wait((closing,), timeout=_CLOSE_TIMEOUT)
            await _cancel(closing)
        finally:
            self._release_socket()

    def _note_connection(self) -> None:
        """Keep the SDK's connection: it leaks the socket after some errors and cancellations."""
        connection = getattr(getattr(self.sdk, "_handler", None), "_connection", None)
        if connection is not None and connection is not self._connection:
            self._release_socket()
            self._connection = connection

    def _release_socket(self) -> None:
        if writer := getattr(getattr(self._connection, "_transport", None), "writer", None):
            writer.transport.abort()


async def _cancel(task: asyncio.Future[Any]) -> None:
    while task.cancel():
        await asyncio.wait((task,), timeout=_CLOSE_TIMEOUT / 2)


class Namespace:
    """The links of one broker object."""

    def __init__(self, options: Options) -> None:
        """Does no I/O."""
        self.options = options
        self.place = options.address.host
        self.timeout = options.timeout
        self.tokens = Tokens(options.credential)
        self._links: set[Link[Any]] = set()
        self._closing: set[asyncio.Future[None]] = set()
        self._closed = False

    def sender(self, topic: str) -> Link[ServiceBusSender]:
        """Return an unopened sender; the SDK sends to queues and topics in the same way."""
        return self._track(Link(self._client.get_topic_sender(topic), self))

    def receiver(self, source: Source, **options: Any) -> Link[ServiceBusReceiver]:
        """Return an unopened peek-lock receiver with these options of the SDK."""
        if source.is_queue:
            sdk = self._client.get_queue_receiver(source.topic, **options)
        else:
            sdk = self._client.get_subscription_receiver(
                source.topic, source.subscription, **options
            )
        return self._track(Link(sdk, self))

    @asynccontextmanager
    async def dead_letter_queue(self, source: Source) -> AsyncIterator[Link[ServiceBusReceiver]]:
        """Open a receiver of dead letters. Errors, also in the block, become BrokerUnavailable."""
        link = self.receiver(source, sub_queue=ServiceBusSubQueue.DEAD_LETTER)
        try:
            await link.open()
            yield link
        except (AzureError, TimeoutError) as error:
            raise unavailable(error, self.place, source, "Listen") from error
        finally:
            link.close()

    def forget(self, link: Link[Any], closing: Awaitable[None]) -> None:
        """Run the closing of a link in the background."""
        self._links.discard(link)
        task = asyncio.ensure_future(closing)
        self._closing.add(task)
        task.add_done_callback(self._closing.discard)

    async def close(self) -> None:
        """Close all links, and refuse to create new ones."""
        self._closed = True
        for link in tuple(self._links):
            link.close()
        if self._closing:
            await asyncio.wait(self._closing)
        with suppress(Exception):
            await self.tokens.close()

    def _track[H: (ServiceBusSender, ServiceBusReceiver)](self, link: Link[H]) -> Link[H]:
        if self._closed:
            raise BrokerUnavailable(CLOSED)
        self._links.add(link)
        return link

    @cached_property
    def _client(self) -> ServiceBusClient:
        address = self.options.address
        options: dict[str, Any] = {
            "retry_total": 0,  # its retries would outlast a relay's lease
            "user_agent": "postroom",
            # The SDK would load the certificates again for every connection, even without TLS.
            "ssl_context": tls_context(self.options.cacertfile),
        }
        if address.secret:
            return ServiceBusClient.from_connection_string(address.connection_string, **options)
        tokens: Any = self.tokens
        return ServiceBusClient(address.host, tokens, use_tls=not address.emulator, **options)


def tls_context(cacertfile: str | None) -> ssl.SSLContext:
    """Return a context that trusts these certificates, or else the ones that the SDK trusts."""
    return Tls(cacertfile=cacertfile or certifi.where()).context()
