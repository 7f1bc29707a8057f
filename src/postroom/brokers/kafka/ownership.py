"""Destroy librdkafka clients only on threads that Python started.

A client is destroyed by the thread that frees it, and aborts the process if that is one of its
own. Those run Python code for admin results and `oauth_cb`, and so may run the garbage collector.
A client must therefore never be garbage, as it would be in the frames of a caught exception.
Consumers need none of this, because their `close` destroys them.
"""

import _thread
import weakref
from contextlib import suppress
from typing import cast

from postroom.errors import BrokerUnavailable

_clients: dict[object, object] = {}
"""The only lasting reference to each client."""


class Owner[T]:
    """Keeps a client until `destroy` is called or the owner is freed."""

    def __init__(self, client: T) -> None:
        """Take over the client; the caller must keep no reference to it."""
        self._key = object()
        _clients[self._key] = client
        self._finalizer = weakref.finalize(self, _destroy_in_thread, self._key)
        self._finalizer.atexit = False

    @property
    def client(self) -> T:
        """The client, for one call. Raises BrokerUnavailable once it is destroyed."""
        client = _clients.get(self._key)
        if client is None:
            raise BrokerUnavailable("the Kafka client is closed")
        return cast("T", client)

    def destroy(self) -> None:
        """Destroy the client; blocks until its threads have ended."""
        self._finalizer.detach()
        _clients.pop(self._key, None)


def _destroy_in_thread(key: object) -> None:
    # `threading` takes locks, which the code that the collector interrupted may hold.
    with suppress(RuntimeError):  # no new threads while the interpreter exits
        _thread.start_new_thread(_clients.pop, (key, None))
