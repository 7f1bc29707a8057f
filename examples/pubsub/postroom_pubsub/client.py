"""Send requests to Pub/Sub, and report each failure with its gRPC status code.

This uses the library's generated async clients. Its high-level clients retry for minutes in their
own threads, so they could neither keep a publish timeout nor report a lost lease.
"""

import asyncio
from typing import Any

import google.auth
from google.api_core.exceptions import GoogleAPICallError
from google.auth.exceptions import GoogleAuthError
from google.pubsub_v1 import PublisherAsyncClient, SubscriberAsyncClient
from google.pubsub_v1.services.publisher.transports import PublisherGrpcAsyncIOTransport
from google.pubsub_v1.services.subscriber.transports import SubscriberGrpcAsyncIOTransport
from grpc import StatusCode, aio

from postroom.errors import BrokerUnavailable
from postroom_pubsub.options import Options

_CHANNEL_OPTIONS = (
    ("grpc.max_receive_message_length", -1),  # the default of 4 MiB is less than one message
    ("grpc.max_metadata_size", 4 * 1024 * 1024),
    ("grpc.keepalive_time_ms", 30_000),  # to a pull, a dead connection looks like no messages
    ("grpc.max_reconnect_backoff_ms", 5_000),
    # A connection carries 100 requests at a time, and each idle subscription's pull takes one.
    ("grpc.service_config", '{"connectionScaling": {"maxConnectionsPerSubchannel": 10}}'),
)
_TRANSIENT = {"UNAVAILABLE", "INTERNAL", "ABORTED", "UNKNOWN", "CANCELLED"}
RETRY_DELAY = 0.1
_FIXES = {
    StatusCode.UNAUTHENTICATED: "; check the application default credentials",
    StatusCode.PERMISSION_DENIED: "; grant the roles that the driver's README lists",
}


class RequestFailed(BrokerUnavailable):
    """A request failed; depending on `code`, it may still have taken effect."""

    def __init__(self, method: str, code: StatusCode, detail: str) -> None:
        super().__init__(f"Pub/Sub {method}: {code.name}: {detail}{_FIXES.get(code, '')}")
        self.code = code
        self.is_transient = code.name in _TRANSIENT


class Client:
    """One gRPC channel, which the first request creates."""

    def __init__(self, options: Options) -> None:
        self.options = options
        self._channel: aio.Channel | None = None
        self._services: tuple[Any, ...] = ()
        self._connecting = asyncio.Lock()
        self._is_closed = False

    async def call(self, method: str, *, timeout: float = 10, tries: int = 3, **fields: Any) -> Any:
        """Call a method of the API with these request fields. Raises BrokerUnavailable."""
        for _ in range(tries - 1):
            try:
                return await self._call_once(method, fields, timeout)
            except RequestFailed as error:
                if not error.is_transient:
                    raise
            await asyncio.sleep(RETRY_DELAY)
        return await self._call_once(method, fields, timeout)

    async def find(self, method: str, **fields: Any) -> Any:
        """Like `call`, but return None if the resource does not exist."""
        try:
            return await self.call(method, **fields)
        except RequestFailed as error:
            if error.code is not StatusCode.NOT_FOUND:
                raise
        return None

    async def close(self) -> None:
        """Fail all running and later requests."""
        self._is_closed = True
        if self._channel is not None:
            await self._channel.close()

    async def _call_once(self, method: str, fields: dict[str, Any], timeout: float) -> Any:
        await self._connect()
        service = next(service for service in self._services if hasattr(service, method))
        try:
            return await getattr(service, method)(request=fields, retry=None, timeout=timeout)
        except GoogleAPICallError as error:
            code = error.grpc_status_code or StatusCode.UNKNOWN
            raise RequestFailed(method, code, error.message) from error
        except asyncio.CancelledError, aio.UsageError:
            # gRPC raises these in the callers of a closed channel, whose tasks must continue.
            task = asyncio.current_task()
            if not self._is_closed or (task and task.cancelling()):
                raise
            raise RequestFailed(method, StatusCode.CANCELLED, "the broker was closed") from None

    async def _connect(self) -> None:
        async with self._connecting:
            if self._channel is None and not self._is_closed:
                self._channel = await self._new_channel()
                self._services = (
                    PublisherAsyncClient(
                        transport=PublisherGrpcAsyncIOTransport(channel=self._channel)
                    ),
                    SubscriberAsyncClient(
                        transport=SubscriberGrpcAsyncIOTransport(channel=self._channel)
                    ),
                )
        if self._is_closed:
            await self.close()  # `close` may have run before the channel existed
            raise BrokerUnavailable("the broker is closed")

    async def _new_channel(self) -> aio.Channel:
        options = self.options
        if options.emulator:
            return aio.insecure_channel(
                options.emulator,
                options=(*_CHANNEL_OPTIONS, ("grpc.enable_http_proxy", 0)),
                interceptors=options.interceptors,
            )
        return PublisherGrpcAsyncIOTransport.create_channel(
            options.endpoint or f"{options.region}-pubsub.googleapis.com:443",
            credentials=options.credentials or await _default_credentials(),
            options=_CHANNEL_OPTIONS,
            interceptors=options.interceptors,
        )


async def _default_credentials() -> Any:
    try:
        # In a thread, because the search may wait for a metadata server.
        credentials, _ = await asyncio.to_thread(google.auth.default)
    except GoogleAuthError as error:
        raise BrokerUnavailable(
            f"no usable Google credentials ({type(error).__name__}): attach a service account, "
            "or set GOOGLE_APPLICATION_CREDENTIALS"
        ) from error
    return credentials
