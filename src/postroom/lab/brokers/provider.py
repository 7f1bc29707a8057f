"""Provide each shop's broker, on servers that the lab starts or on a user's server."""

import asyncio
import secrets
from collections.abc import AsyncIterator, Iterator
from contextlib import AsyncExitStack, asynccontextmanager, contextmanager, suppress
from pathlib import Path

from postroom._internal.redact import redacted
from postroom.lab.async_helpers import run_shielded
from postroom.lab.brokers import BROKERS, load_backend, name_of
from postroom.lab.brokers.base import (
    EMBEDDED,
    BrokerBackend,
    BrokerLocation,
    BrokerProvider,
    Server,
    UrlFactory,
)
from postroom.lab.brokers.embedded import EmbeddedProvider
from postroom.lab.brokers.urls import with_partitions
from postroom.lab.cleanup import CleanupManifest, running_server
from postroom.lab.errors import BrokerUnreachable, DriverMissing, Unavailable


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
    async def provide(
        self, root: Path, *, dedicated: bool, shared: bool, partitions: int = 0
    ) -> AsyncIterator[BrokerLocation]:
        """Provide an isolated namespace on a server."""
        async with self._dedicated_server() if dedicated else self._common_server() as server:
            url = self._backend.url_factory(server.url)(f"lab-{root.name}", shared)
            url = with_partitions(url, partitions)
            yield BrokerLocation(url=url, server=server)
            with suppress(Unavailable):  # the server is removed at the end anyway
                # In a thread: it can take seconds, and other scenarios share the event loop.
                await run_shielded(self._backend.shop(url).remove)

    @asynccontextmanager
    async def provide_cluster(
        self, root: Path, *, partitions: int
    ) -> AsyncIterator[BrokerLocation]:
        """Provide a cluster for one shop, and remove it after the block."""
        backend = self._backend
        if backend.cluster is None:
            raise TypeError(f"the lab cannot start a cluster of {self.name}")
        pid_files = backend.cluster_pid_files
        async with running_server(self._manifest, self.name, pid_files, backend.cluster) as cluster:
            url = self._backend.url_factory(cluster.url)(f"lab-{root.name}", False)  # noqa: FBT003 - `UrlFactory` is positional
            yield BrokerLocation(url=with_partitions(url, partitions), server=cluster)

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


class ExternalServerProvider:
    """A server that the user supplied. Everything created on it is removed afterwards."""

    def __init__(
        self, name: str, backend: BrokerBackend, manifest: CleanupManifest, make_url: UrlFactory
    ) -> None:
        """Use `make_url` to isolate the shops."""
        self.name = name
        self._backend = backend
        self._manifest = manifest
        self._make_url = make_url
        self._prefix = f"postroom-lab-{secrets.token_hex(4)}"

    @asynccontextmanager
    async def provide(
        self, root: Path, *, dedicated: bool, shared: bool, partitions: int = 0
    ) -> AsyncIterator[BrokerLocation]:
        """Provide an isolated namespace on the server; `dedicated` is ignored."""
        del dedicated
        url = with_partitions(self._make_url(f"{self._prefix}-{root.name}", shared), partitions)
        with _removed(self._backend, self._manifest, url):
            yield BrokerLocation(url=url)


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
        yield EmbeddedProvider()
        return
    name = name_of(choice)
    info = BROKERS[name]
    if not info.installed:
        raise DriverMissing(f"the lab needs {info.package}: install `postroom[{name}]`")
    backend = load_backend(name)
    async with AsyncExitStack() as stack:
        if choice == name:
            backend.server(None)  # fail early if none is installed
            yield ManagedServerProvider(name, backend, manifest, stack)
            return
        try:
            make_url, shared = backend.attach(choice)
        except Unavailable as error:
            raise BrokerUnreachable(f"{redacted(choice)} cannot be used: {error}") from error
        for one in shared:
            stack.enter_context(_removed(backend, manifest, one))
        yield ExternalServerProvider(name, backend, manifest, make_url)
