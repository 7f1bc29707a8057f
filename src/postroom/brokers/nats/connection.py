"""Run one NATS connection: requests and replies, subscriptions and closing."""

import asyncio
import random
import re
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from datetime import timedelta
from importlib.util import find_spec
from pathlib import Path
from typing import Any, Protocol
from uuid import uuid4

from nats import errors
from nats.aio.client import RawCredentials

from postroom._internal.clock import check_span
from postroom._internal.credentials import REFUSED
from postroom._internal.printable import printable
from postroom._internal.redact import redacted
from postroom.brokers.client import check_connect_timeout, check_version, respond_within
from postroom.brokers.nats.mapping import EncodedMessage, is_subject
from postroom.brokers.nats.transport import NO_TLS, RawClient, RawMessage, SocketTransport
from postroom.brokers.nats.url import NatsUrl
from postroom.brokers.tls import Tls
from postroom.errors import BrokerUnavailable, PostroomError

NO_RESPONDERS = 503
_DENIED = re.compile(r'permissions violation for (publish|subscription) to "([^"]*)"')
_MINIMUM = (2, 10)
"""Older servers ignore `filter_subjects`, so every group would receive every topic."""
_REQUEST = b"r"
_HOUR = timedelta(hours=1)
_JWT = re.compile(r"BEGIN NATS USER JWT-+\s+([\w.=-]+)", re.ASCII)
_SEED = re.compile(r"(?<!\S)SU[A-Z2-7]{56}(?!\S)")


@dataclass(frozen=True, slots=True, kw_only=True)
class Options:
    """Connection options."""

    url: NatsUrl
    tls: Tls | None
    tls_first: bool
    heartbeat: timedelta
    connect_timeout: timedelta
    inbox_prefix: str
    creds: str | None = None

    def __post_init__(self) -> None:
        """Raise ValueError for invalid options."""
        check_span("heartbeat", self.heartbeat, least=timedelta(seconds=1), most=_HOUR)
        check_connect_timeout(self.connect_timeout)
        if not is_subject(self.inbox_prefix):
            raise ValueError(f"inbox_prefix {self.inbox_prefix[:40]!r} is not a valid subject")
        if self.creds is not None:
            login_options(self.creds)


@dataclass(frozen=True, slots=True, kw_only=True)
class Closed:
    """Why a connection closed."""

    reason: str
    error_reply: str | None = None
    """The server's error text, if something that was sent caused the close."""
    timed_out: bool = False
    """Whether the client closed it because the server stopped responding."""


class ConnectionLost(BrokerUnavailable):
    """The connection has closed."""

    def __init__(self, closed: Closed) -> None:
        """Record why it closed."""
        super().__init__(closed.reason)
        self.closed = closed


class NoResponders(BrokerUnavailable):
    """A request got *no responders*: the stream or consumer is missing, or has no leader."""


class NotPermitted(BrokerUnavailable):
    """The user may not publish to the subject of a request."""


class Listener(Protocol):
    """Receives the results of numbered publishes."""

    def answered(self, number: int, arrived: RawMessage) -> None:
        """Handle the reply to a message."""

    def denied(self, subject: str) -> None:
        """Handle a denied publish; `subject` is in lower case."""

    def ended(self) -> None:
        """Handle the close of the connection."""


class Connection:
    """A connection that never reconnects; the caller opens a new one instead.

    So data written to a lost connection is never sent later without the caller knowing.
    """

    def __init__(self, options: Options, name: str) -> None:
        """Use these options; `name` is the connection name shown by the server."""
        self._options = options
        self._name = name
        self._loop = asyncio.get_running_loop()
        self._socket = SocketTransport(secure=options.tls is not None)
        self._client = RawClient(self._socket, arrived=self._arrived, on_error=self._on_error)
        self._inbox = f"{options.inbox_prefix}.{uuid4().hex}.".encode()
        self._listeners: dict[int, Callable[[RawMessage], None]] = {1: self._answered}
        self._last_sid = 1
        self._requests: dict[bytes, tuple[str, asyncio.Future[RawMessage]]] = {}
        self._last_request = 0
        self._last_error: str | None = None
        self._reply: str | None = None
        self.listener: Listener | None = None
        self.ended: Closed | None = None
        self.done = asyncio.Event()

    @property
    def place(self) -> str:
        """Hosts and ports, safe to print."""
        return self._options.url.place

    @property
    def inbox(self) -> bytes:
        """The prefix of reply subjects; the number appended to it identifies the message."""
        return self._inbox

    @property
    def max_payload(self) -> int:
        """The server's maximum message size in bytes, including headers."""
        limit = int(self._client.info.get("max_payload", 0))
        return limit if limit > 0 else self._client.max_payload

    @property
    def last_read_at(self) -> float:
        """The event loop time at which data was last received."""
        return self._socket.last_read_at

    async def open(self, server: str) -> None:
        """Connect and log in. The caller sets the timeout. Raises BrokerUnavailable."""
        try:
            await self._connect(server)
        except Exception as error:  # nats-py can raise anything on a greeting that is cut off
            self._socket.abort()
            if isinstance(error, PostroomError):
                raise
            reason = self._last_error if isinstance(error, errors.NoServersError) else None
            raise BrokerUnavailable(
                f"cannot connect to {server}: {reason or _describe(error)}"
            ) from error
        except BaseException:
            self._socket.abort()
            raise
        try:
            check_version(server, "NATS", str(self._client.info.get("version")), _MINIMUM)
        except BrokerUnavailable:
            await self.close()
            raise
        self.write(b"SUB %b* 1\r\n" % self._inbox)

    async def _connect(self, server: str) -> None:
        url, tls = self._options.url, self._options.tls
        timeout = self._options.connect_timeout.total_seconds()
        # Read for each connection, so that a rotated file is picked up.
        login = login_options(self._options.creds) if self._options.creds else {}
        # nats-py annotates these as int, but passes them to asyncio unchanged, so floats work.
        times: dict[str, Any] = {
            "connect_timeout": timeout,
            "ping_interval": self._options.heartbeat.total_seconds(),
            "reconnect_time_wait": 0,
        }
        await self._client.connect(
            [f"nats://{server}"],
            name=self._name,
            error_cb=self._failed,
            closed_cb=self._closed,
            allow_reconnect=False,
            max_reconnect_attempts=1,
            max_outstanding_pings=1,
            tls=tls.context() if tls is not None else None,
            tls_handshake_first=self._options.tls_first,
            user=url.username,
            password=url.password,
            token=url.token,
            **times,
            **login,
        )

    def write(self, data: bytes) -> None:
        """Send bytes. Raises ConnectionLost."""
        if self.ended is not None:
            raise ConnectionLost(self.ended)
        self._socket.write(data)

    async def request(self, subject: str, data: bytes = b"", *, timeout: float) -> RawMessage:
        """Send a request and return its reply.

        Raises NoResponders, NotPermitted, ConnectionLost, or BrokerUnavailable on timeout.
        """
        after = b" %d\r\n%b\r\n" % (len(data), data)
        return await self.deliver(
            EncodedMessage(b"PUB %b " % subject.encode(), after, subject), timeout
        )

    async def deliver(self, message: EncodedMessage, timeout: float) -> RawMessage:
        """Publish an encoded message and return its reply; raises as `request` does."""
        self._last_request += 1
        token = _REQUEST + str(self._last_request).encode()
        future: asyncio.Future[RawMessage] = self._loop.create_future()
        self.write(message.sent(self._inbox + token))
        self._requests[token] = message.subject, future
        try:
            async with asyncio.timeout(timeout):
                arrived = await future
        except TimeoutError as error:
            raise BrokerUnavailable(
                f"{self.place} did not answer {message.subject} within {timeout:g} s"
            ) from error
        finally:
            del self._requests[token]
        if arrived.status == NO_RESPONDERS:
            raise NoResponders(f"no responders for {message.subject}")
        return arrived

    def subscribe(self, subject: bytes, handler: Callable[[RawMessage], None]) -> int:
        """Subscribe, and return the subscription id for `unsubscribe`. Raises ConnectionLost."""
        self._last_sid += 1
        self.write(b"SUB %b %d\r\n" % (subject, self._last_sid))
        self._listeners[self._last_sid] = handler
        return self._last_sid

    def unsubscribe(self, sid: int) -> None:
        """Unsubscribe; messages that the server has already sent still arrive."""
        if self.ended is None:
            self._socket.write(b"UNSUB %d\r\n" % sid)

    def abort(self, reason: str, *, timed_out: bool = False) -> None:
        """Close immediately, discarding unsent data."""
        self._end(Closed(reason=reason, timed_out=timed_out))
        self._socket.abort()

    async def close(self) -> None:
        """Flush and disconnect. The caller sets the timeout."""
        self._end(Closed(reason="the connection was closed"))
        with suppress(errors.Error, OSError):
            await self._client.close()

    # Client callbacks

    def _arrived(self, sid: int, arrived: RawMessage) -> None:
        listener = self._listeners.get(sid)
        if listener is None or self.ended is not None:
            return
        try:
            listener(arrived)
        except Exception as error:  # noqa: BLE001 - it would end the client's read loop
            self.abort(
                f"a message from the server could not be processed: {printable(repr(error))}"
            )

    def _answered(self, arrived: RawMessage) -> None:
        token = arrived.subject[len(self._inbox) :]
        if token.startswith(_REQUEST):
            _, future = self._requests.get(token, (None, None))
            if future is not None and not future.done():
                future.set_result(arrived)
        elif self.listener is not None and token.isdigit():
            self.listener.answered(int(token), arrived)

    def _on_error(self, text: str) -> None:
        match = _DENIED.search(text)
        if match is None:
            self._reply = text
        elif match[1] == "subscription":
            self.abort(f"no permission to subscribe: {text}")
        else:
            self._denied(match[2], text)

    def _denied(self, subject: str, text: str) -> None:
        for requested, future in self._requests.values():
            if requested.lower() == subject and not future.done():
                future.set_exception(NotPermitted(f"no permission: {text}"))
                return
        if self.listener is not None:
            self.listener.denied(subject)

    async def _failed(self, error: Exception) -> None:
        self._last_error = _describe(error)

    async def _closed(self) -> None:
        error = self._client.last_error
        stale = isinstance(error, errors.StaleConnectionError)
        if self._reply is not None:
            self._end(Closed(reason=self._reply, error_reply=_message_error(self._reply)))
        elif stale and not isinstance(error, errors.UnexpectedEOF):
            self._end(Closed(reason="the server stopped answering heartbeats", timed_out=True))
        else:
            self._end(Closed(reason=f"connection lost: {_describe(error)}"))

    def _end(self, how: Closed) -> None:
        if self.ended is not None:
            return
        self.ended = how
        for _, future in self._requests.values():
            if not future.done():
                future.set_exception(ConnectionLost(how))
        if self.listener is not None:
            self.listener.ended()
        self.done.set()


async def open_connection(options: Options, name: str) -> Connection:
    """Try the servers in random order, sharing the connect timeout. Raises BrokerUnavailable."""
    servers = random.sample(options.url.servers, len(options.url.servers))
    loop = asyncio.get_running_loop()
    until = loop.time() + options.connect_timeout.total_seconds()
    reasons = []
    cause: Exception | None = None
    for attempts_subject, server in enumerate(servers):
        connection = Connection(options, name)
        timeout = max(round((until - loop.time()) / (len(servers) - attempts_subject), 1), 0.1)
        try:
            async with respond_within(server, timeout):
                await connection.open(server)
        except BrokerUnavailable as error:
            reasons.append(error.reason)
            cause = error
        else:
            return connection
    raise BrokerUnavailable("; ".join(sorted(reasons))) from cause


def _message_error(text: str) -> str | None:
    """Return the server's error text if a message may have caused it, else None."""
    return text if any(each in text for each in ("maximum", "parser", "protocol")) else None


def _describe(error: BaseException | None) -> str:
    """Return a client error's text, without the `nats: ` prefix and with secrets redacted."""
    if error is None or isinstance(error, errors.UnexpectedEOF):
        return "closed by the server"
    if isinstance(error, errors.SecureConnWantedError):
        return NO_TLS
    text = redacted(printable(str(error).removeprefix("nats: ") or type(error).__name__))
    # The protocol has no error codes.
    if re.search(r"(?i)authorization (violation|failed)|authentication (expired|revoked)", text):
        return f"the server {REFUSED}: {text}"
    return text


def login_options(path: str) -> dict[str, Any]:
    """Return the file as arguments of nats-py's `connect`. Raises ValueError without secrets.

    nats-py does not get the path, because it loops forever on a file without a JWT.
    """
    if find_spec("nkeys") is None:
        raise ValueError(
            "creds needs the package nkeys: install the extra `nats-creds` of postroom"
        )
    try:
        text = Path(path).expanduser().read_text("utf-8-sig", "replace")
    except (OSError, RuntimeError) as error:
        # Not the path: it may be the file's content, given by mistake.
        cause = getattr(error, "strerror", None) or "no such home directory"
        raise ValueError(f"the creds file cannot be read: {cause}") from None
    jwt, seed = _JWT.search(text), _SEED.search(text)
    if seed is None:
        raise ValueError(f"the creds file {path} has no user NKey seed (a line starting with SU)")
    if jwt is None:
        return {"nkeys_seed_str": seed[0]}
    normalized = f"BEGIN NATS USER JWT\n{jwt[1]}\nBEGIN USER NKEY SEED\n{seed[0]}\n"
    return {"user_credentials": RawCredentials(normalized)}
