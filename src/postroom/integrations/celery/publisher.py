"""Publish to Celery's broker, with confirms and socket timeouts."""

import socket
import threading
import time
import weakref
from collections import deque
from contextlib import suppress
from datetime import timedelta
from typing import Any

from amqp.exceptions import AMQPError, MessageNacked

from postroom.errors import BrokerUnavailable
from postroom.integrations.celery.recording import Publication, publish_arguments
from postroom.integrations.celery.routing import publish_routed
from postroom.policies.retry import RetryAfter

_MAX_IDLE_SECONDS = 30
"""The connections have no heartbeat, so a load balancer may drop idle ones."""
_FULL_QUEUE_DELAY = timedelta(seconds=5)
_TASK_ERRORS = {"NoPermissionError", "DataError", "ParamValidationError", "ChannelError"}
"""Errors of redis-py, botocore and kombu that concern only one task or queue."""


class Publisher:
    """A thread-safe pool of connections; Celery's own pool has neither confirms nor timeouts."""

    def __init__(self, celery: Any, timeout: timedelta) -> None:
        self._celery = celery
        self._timeout = timeout.total_seconds()
        self._idle: deque[tuple[Any, float]] = deque()
        self._blocked: weakref.WeakSet[Any] = weakref.WeakSet()
        """The py-amqp connections that RabbitMQ has blocked."""
        self._watched: Any = None
        """A blocked connection, kept open to learn when the alarm ends."""
        self._lock = threading.Lock()
        weakref.finalize(self, _close_all, self._idle)

    def publish(self, publication: Publication) -> None:
        """Return once the broker has the message; raises BrokerUnavailable during an outage."""
        arguments = publish_arguments(publication)
        self._require_unblocked()
        connection = self._reuse() or self._connect()
        try:
            publish_routed(connection, arguments)
        except Exception as error:
            is_outage = _is_outage(connection, error)
            self._close_or_watch(connection)
            _close_all(self._idle)  # they may be broken too, or have cached a deleted queue
            if isinstance(error, MessageNacked):
                reason = "Celery's broker refused the task: its queue is full or unavailable"
                raise RetryAfter(_FULL_QUEUE_DELAY, reason, count_attempt=False) from error
            if is_outage:
                raise _unavailable(error) from error
            raise
        self._idle.append((connection, time.monotonic()))

    def _require_unblocked(self) -> None:
        """Publish nothing during an alarm: RabbitMQ would later deliver every timed-out try."""
        with self._lock:
            if self._watched is None:
                return
            if self._is_blocked(self._watched):
                raise BrokerUnavailable("Celery's broker blocks publishers: memory or disk alarm")
            _close(self._watched)
            self._watched = None

    def _close_or_watch(self, connection: Any) -> None:
        with self._lock:
            if self._watched is None and self._is_blocked(connection):
                self._watched = connection
                return
        _close(connection)

    def _is_blocked(self, connection: Any) -> bool:
        if connection.transport.driver_name != "py-amqp" or not connection.connected:
            return False
        client = connection.connection
        try:
            while True:
                client.drain_events(timeout=0.01)
        except TimeoutError:
            return client in self._blocked
        except OSError, AMQPError, MessageNacked:
            return False

    def _reuse(self) -> Any:
        with suppress(IndexError):
            while True:
                connection, last_used = self._idle.pop()
                if time.monotonic() - last_used < _MAX_IDLE_SECONDS:
                    return connection
                _close(connection)
        return None

    def _connect(self) -> Any:
        connection = self._celery.connection_for_write(connect_timeout=self._timeout)
        # A copy of the app's options, to which those of the URL have been added.
        options = connection.transport_options
        timeouts = {"socket_timeout": self._timeout, "socket_connect_timeout": self._timeout}
        options.update(timeouts, confirm_publish=True, heartbeat=0, max_retries=0)
        if options.get("sentinel_kwargs") is not None:
            options["sentinel_kwargs"] = options["sentinel_kwargs"] | timeouts
        try:
            other_urls = max(0, len(connection.alt) - 1)
            connection.ensure_connection(max_retries=other_urls, interval_start=0, interval_step=0)
            if connection.transport.driver_name == "py-amqp":
                client, blocked = connection.connection, self._blocked
                client.on_blocked = lambda _reason: blocked.add(client)
                client.on_unblocked = lambda: blocked.discard(client)
                # Its own read_timeout does not apply in the middle of a frame.
                client.sock.settimeout(self._timeout)
            _ = connection.default_channel
        except Exception as error:
            _close(connection)
            raise _unavailable(error) from error
        return connection


def _is_outage(connection: Any, error: Exception) -> bool:
    # Except on RabbitMQ, kombu calls every error recoverable, such as Redis's OOM and READONLY.
    if "WRONGTYPE" in str(error) or type(error).__name__ in _TASK_ERRORS:
        return False
    return isinstance(error, (OSError, *connection.recoverable_connection_errors))


def _unavailable(error: Exception) -> BrokerUnavailable:
    return BrokerUnavailable(f"Celery's broker is unavailable: {type(error).__name__}: {error}")


def _close(connection: Any) -> None:
    """Close it without waiting for a reply."""
    with suppress(Exception):
        connection.collect(socket.getdefaulttimeout())  # kombu sets this process-wide default


def _close_all(idle: deque[tuple[Any, float]]) -> None:
    with suppress(IndexError):
        while True:
            _close(idle.pop()[0])
