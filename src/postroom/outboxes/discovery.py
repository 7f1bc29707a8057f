"""Call the application's function that lists the outboxes."""

import asyncio
import inspect
import pkgutil
from collections.abc import Awaitable, Callable, Mapping
from concurrent.futures import Future
from contextlib import suppress

from postroom._internal.printable import printable
from postroom._internal.redact import redacted
from postroom.errors import PostroomError, SettingsError
from postroom.process.daemon_threads import DaemonThreads

Discover = Callable[[], Mapping[str, str] | Awaitable[Mapping[str, str]]]
"""Returns the store URLs by outbox name."""

_TIMEOUT = 30.0


class Discoverer:
    """Calls a function, or the one at `module:function`; a plain function runs in a thread."""

    def __init__(self, callback: Discover | str) -> None:
        self._callback = callback
        self._call: Future[object] | None = None

    async def urls(self) -> Mapping[str, str]:
        """Return the callback's result; raise SettingsError if it fails or returns no dict."""
        callback = self._resolve()
        found: object
        try:
            async with asyncio.timeout(_TIMEOUT):
                found = await self._in_thread(callback)
                if inspect.isawaitable(found):
                    found = await found
        except TimeoutError as error:
            raise SettingsError("the discovery callback timed out") from error
        except Exception as error:
            raise SettingsError(f"the discovery callback failed: {reason_of(error)}") from error
        if not isinstance(found, Mapping):
            raise SettingsError(
                f"the discovery callback returned a {type(found).__name__}; return a dict of store "
                'URLs by name, such as {"acme": "postgresql://db/shop?schema=acme"}'
            )
        return dict(found)

    async def _in_thread(self, callback: Discover) -> object:
        """Call it in a daemon thread, one call at a time: a hung call must not block anything."""
        if inspect.iscoroutinefunction(callback):
            return callback()
        if self._call is not None and not self._call.done():
            with suppress(Exception):  # its result is outdated
                await asyncio.wrap_future(self._call)
        self._call = DaemonThreads("postroom discovery", idle_seconds=0).submit(callback)
        return await asyncio.wrap_future(self._call)

    def _resolve(self) -> Discover:
        # Not in the constructor: the callback's module may be the one that creates `Outboxes`.
        if isinstance(path := self._callback, str):
            try:
                found: Discover = pkgutil.resolve_name(path)
            except Exception as error:
                raise SettingsError(
                    f"discovery.callback: cannot import {path}: {reason_of(error)}"
                ) from error
            return found
        return path


def reason_of(error: Exception) -> str:
    """Return printable text for any error, without passwords."""
    return redacted(error.reason if isinstance(error, PostroomError) else printable(repr(error)))
