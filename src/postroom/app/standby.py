"""`Standby`: what runs in place of the relay while an application uses no broker.

Any process may put a message of any type at any time, so the declarations alone do not prove that
no relay is needed. Invariant: an unsent row of a route to a broker ends the standby.
"""

import asyncio
from collections.abc import Callable
from contextlib import suppress

from postroom._internal.tasks import wait_at_most
from postroom.app.resources import Resources
from postroom.errors import StoreError, StoreUnavailable
from postroom.message import State
from postroom.outbox.writer import put_count
from postroom.store import Query

_PART = "database"
_UNSENT = (State.READY, State.SCHEDULED, State.WAITING)
"""Asked for one at a time, because each state has its own index."""


class Standby:
    """Looks for the first message that needs a relay, without a lease or a broker."""

    def __init__(self, resources: Resources, needs_broker: Callable[[], bool]) -> None:
        self._resources = resources
        self._needs_broker = needs_broker
        self._wakeup = asyncio.Event()

    def wake(self) -> None:
        """Look now."""
        self._wakeup.set()

    async def wait_until_needed(self) -> None:
        """Like a relay, this raises an error such as SchemaMismatch only before its first read."""
        health, options = self._resources.health, self._resources.settings.relay
        problem = "has not been read yet"
        has_read = False
        failures = 0
        while not self._needs_broker():
            self._wakeup.clear()
            puts = put_count(self._resources.name)
            try:
                with health.part(_PART, problem):
                    if await self._has_unsent():
                        return
            except StoreError as error:
                if not (has_read or isinstance(error, StoreUnavailable)):
                    raise
                problem = f"cannot be read: {error.reason}"
                failures += 1
            else:
                problem = ""
                has_read = True
                failures = 0
            delay = options.probe.delay(failures) if failures else options.idle_poll
            with health.part(_PART, problem), suppress(TimeoutError):
                async with asyncio.timeout(delay.total_seconds()):
                    await self._wait_for_change(puts)

    async def _wait_for_change(self, puts: int) -> None:
        """Wait for a put of this process, or for the broker's file; this costs no query.

        The messages of other processes can wait longer: without that file, nobody has subscribed.
        """
        resources = self._resources
        while not self._wakeup.is_set():
            await wait_at_most(
                self._wakeup.wait(), resources.settings.relay.renewal.total_seconds()
            )
            if put_count(resources.name) != puts or self._needs_broker():
                return

    async def _has_unsent(self) -> bool:
        store = self._resources.store
        for name in (route.name for route in self._resources.routes if route.uses_broker):
            for state in _UNSENT:
                if await store.find(Query(route=name, states=(state,)), limit=1):
                    return True
        return False
