"""Provide each shop's broker, on servers that the lab starts or on a user's server."""

import asyncio
import secrets
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import (
    AbstractAsyncContextManager,
    AsyncExitStack,
    asynccontextmanager,
    contextmanager,
    nullcontext,
    suppress,
)
from pathlib import Path

from postroom._internal.redact import redacted
from postroom.lab.async_helpers import run_shielded
from postroom.lab.brokers import BROKERS, load_backend, name_of
from postroom.lab.brokers.base import (
    CLUSTER,
    EMBEDDED,
    BrokerBackend,
    BrokerLocation,
    Server,
)
from postroom.lab.brokers.urls import with_partitions
from postroom.lab.cleanup import CleanupManifest, running_server
from postroom.lab.errors import BrokerUnreachable, DriverMissing, Unavailable
from postroom.lab.scenario import Scenario

BrokerProvider = Callable[[Path, Scenario], AbstractAsyncContextManager[BrokerLocation]]
"""Provides a broker to the shop in a folder, as its scenario requires."""


class ManagedServerProvider:
    """Broker servers started on demand: one shared, and dedicated ones on request."""

    def __init__(
        self, name: str, backend: BrokerBackend, manifest: CleanupManifest, stack: AsyncExitStack
    ) -> None:
        """Register the servers on `stack`, which removes them."""
        self.name = name
        self._backend = backend
        self._manifest = manifest
        self._stack = stack
        self._starting = asyncio.Lock()
        self._common: Server | None = None
        self._spare: Server | None = None

    @asynccontextmanager
    async def provide(self, root: Path, scenario: Scenario) -> AsyncIterator[BrokerLocation]:
        """Provide an isolated namespace on a server, or a cluster for this shop alone."""
        is_cluster = scenario.needs_broker == CLUSTER
        acquire = self._dedicated_server if scenario.dedicated_broker else self._common_server
        async with self._cluster() if is_cluster else acquire() as server:
            url = self._backend.url_factory(server.url)(f"lab-{root.name}", scenario.shared)
            url = with_partitions(url, scenario.partitions)
            yield BrokerLocation(url=url, server=server)
            if not is_cluster:
                with suppress(Unavailable):  # the server is removed at the end anyway
                    # In a thread: it can take seconds, and other scenarios share the event loop.
                    await run_shielded(self._backend.shop(url).remove)

    def _cluster(self) -> AbstractAsyncContextManager[Server]:
        backend = self._backend
        if backend.cluster is None:
            raise TypeError(f"the lab cannot start a cluster of {self.name}")
        return running_server(self._manifest, self.name, backend.cluster_pid_files, backend.cluster)

    @asynccontextmanager
    async def _common_server(self) -> AsyncIterator[Server]:
        async with self._starting:
            self._common = self._common or await self._start_server()
        yield self._common

    @asynccontextmanager
    async def _dedicated_server(self) -> AsyncIterator[Server]:
        server, self._spare = self._spare or await self._start_server(), None
        yield server
        # Not reached after an exception, which may have left the server in any state.
        self._spare = server

    async def _start_server(self) -> Server:
        server = running_server(
            self._manifest, self.name, self._backend.pid_files, self._backend.server
        )
        return await self._stack.enter_async_context(server)


@contextmanager
def _removed(backend: BrokerBackend, manifest: CleanupManifest, url: str) -> Iterator[None]:
    """Remove what was created at this URL after the block, even if the lab is killed."""
    manifest.add_broker(url)
    try:
        yield
    finally:
        backend.shop(url).remove()
        manifest.drop_broker(url)


@asynccontextmanager
async def broker_provider(choice: str, manifest: CleanupManifest) -> AsyncIterator[BrokerProvider]:
    """Yield the broker provider for a `--broker` value.

    Raises DriverMissing, ServerMissing if no server is installed, and BrokerUnreachable if the
    URL is unreachable or denies access.
    """
    if choice == EMBEDDED:
        yield lambda _root, _scenario: nullcontext(BrokerLocation())
        return
    name = name_of(choice)
    info = BROKERS[name]
    if not info.installed:
        raise DriverMissing(f"the lab needs {info.package}: install `postroom[{name}]`")
    backend = load_backend(name)
    async with AsyncExitStack() as stack:
        if choice == name:
            backend.server(None)  # fail early if none is installed
            yield ManagedServerProvider(name, backend, manifest, stack).provide
            return
        try:
            make_url, shared = backend.attach(choice)
        except Unavailable as error:
            raise BrokerUnreachable(f"{redacted(choice)} cannot be used: {error}") from error
        for one in shared:
            stack.enter_context(_removed(backend, manifest, one))
        prefix = f"postroom-lab-{secrets.token_hex(4)}"

        @asynccontextmanager
        async def on_users_server(root: Path, scenario: Scenario) -> AsyncIterator[BrokerLocation]:
            url = make_url(f"{prefix}-{root.name}", scenario.shared)
            url = with_partitions(url, scenario.partitions)
            with _removed(backend, manifest, url):
                yield BrokerLocation(url=url)

        yield on_users_server
