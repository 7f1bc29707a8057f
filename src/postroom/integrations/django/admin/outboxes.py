"""Open an outbox for the length of one request."""

import asyncio
from collections.abc import Awaitable, Callable, Sequence

from postroom.app import Postroom
from postroom.errors import SettingsError
from postroom.integrations.django.conf import databases, load_settings
from postroom.integrations.django.isolation import isolated
from postroom.outboxes import Outboxes
from postroom.process.loops import for_databases
from postroom.settings import DEFAULT_OUTBOX, Settings, unknown_outbox
from postroom.stores.sqlite_paths import IN_MEMORY


class OutboxChoice:
    """The outbox that a request names, or else the first one."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.names: Sequence[str] = ()
        """All outboxes; `run` fills it, even if the chosen one is down."""
        self.problems: Sequence[str] = ()
        """Why tenants are missing from `names`."""

    def run[T](self, work: Callable[[Postroom], Awaitable[T]]) -> T:
        """Open the outbox, do the work and close it again; raises PostroomError."""
        settings = isolated(load_settings(), databases())
        if any(url.startswith(IN_MEMORY) for url in settings.by_outbox.values()):
            raise SettingsError(
                "Postroom cannot open an in-memory SQLite database: set a file as NAME in "
                'DATABASES, or in tests as "TEST": {"NAME": ...}'
            )
        run = self._one_of_many if settings.has_many_outboxes else self._only
        # Sync views have a thread without a loop, also under ASGI. With a factory, the runner
        # leaves the thread's current event loop as it is.
        with asyncio.Runner(loop_factory=for_databases() or asyncio.new_event_loop) as runner:
            return runner.run(run(settings, work))

    async def _only[T](self, settings: Settings, work: Callable[[Postroom], Awaitable[T]]) -> T:
        self._choose([settings.outbox_name or DEFAULT_OUTBOX])
        # Not `get_postroom()`: concurrent requests would open and close the same connections.
        async with Postroom(settings) as postroom:
            return await work(postroom)

    async def _one_of_many[T](
        self, settings: Settings, work: Callable[[Postroom], Awaitable[T]]
    ) -> T:
        async with Outboxes(settings, patient=True) as outboxes:
            self.problems = list(outboxes.problems.values())
            self._choose(list(outboxes))
            return await work(await outboxes.open(self.name))

    def _choose(self, names: Sequence[str]) -> None:
        self.names = names
        self.name = self.name or names[0]
        if self.name not in names:
            raise unknown_outbox(self.name, names)
