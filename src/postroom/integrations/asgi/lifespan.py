"""`Lifespan`: what an application passes to FastAPI, Starlette or Litestar."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

from postroom.app import Postroom, require_unique_names
from postroom.app.runner import IdleRunner
from postroom.app.wiring import runner_of
from postroom.consumer import Consumer
from postroom.errors import SettingsError
from postroom.integrations.asgi.routes import respond
from postroom.integrations.asgi.service import Service
from postroom.operations import Monitor
from postroom.outboxes import Outboxes, TenantConsumer
from postroom.outboxes.outboxes import sample_of


class Lifespan:
    """Runs a relay and consumers while the application serves requests.

    lifespan = Lifespan(postroom)
    app = FastAPI(lifespan=lifespan)
    app.mount("/postroom", lifespan.routes)

    The lifespan opens and closes `postroom` and the monitor, so do not use `async with` on them
    yourself. A second lifespan in a process needs its own Prometheus registry:
    `monitor=Monitor(postroom, registry=registry)`.
    """

    def __init__(
        self,
        postroom: Postroom | Outboxes,
        *consumers: Consumer | TenantConsumer,
        relay: bool = True,
        consume: bool = True,
        monitor: Monitor | None = None,
        metrics: bool = False,
    ) -> None:
        """Take a `postroom` and a `monitor` that are not entered yet; opens nothing.

        `consumers` are by default those of `postroom`. With `relay=False` or `consume=False`,
        another process does that work. The default monitor covers the consumers in any case.
        With `metrics=True`, `routes` also serves `/metrics`, without authentication.
        """
        self._monitor = monitor or Monitor(postroom, *consumers)
        require_unique_names(map(sample_of, consumers))
        self._postroom = postroom
        self._consumers = (consumers or postroom.consumers) if consume else ()
        self._relay = relay
        self._metrics = metrics
        self._service: Service | None = None

    @asynccontextmanager
    async def __call__(self, app: object = None) -> AsyncIterator[None]:  # noqa: ARG002
        """Start everything, and stop it gracefully after the block.

        A database that is down does not delay the block: it is retried in the background. Any other
        error at startup is raised. A later failure is logged and reported by `routes`.
        """
        if self._service is not None:  # a second test client, inside the first one's block
            yield
            return
        host = self._postroom
        if isinstance(host, Postroom) and isinstance(runner_of(host), IdleRunner):
            service = Service(host, (), self._monitor, relay=False)  # a test calls `drain` instead
        else:
            service = Service(host, self._consumers, self._monitor, relay=self._relay)
        self._service = service
        try:
            async with service.running():
                yield
        finally:
            self._service = None

    async def routes(self, scope: Any, receive: Any, send: Any) -> None:  # noqa: ARG002
        """Serve the status of `/health`, `/ready` and `/live`; this is an ASGI application."""
        match scope["type"]:
            case "http":
                await respond(self._service, scope, send, metrics=self._metrics)
            case "websocket":
                await send({"type": "websocket.close"})
            case _:
                raise SettingsError("mount Lifespan.routes in an application that has the lifespan")
