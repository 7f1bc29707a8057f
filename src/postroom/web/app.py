"""`Console`: the ASGI application, which checks each request and passes it to its page."""

import asyncio
import inspect
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Mapping
from contextlib import asynccontextmanager
from dataclasses import replace
from functools import partial
from typing import Any

from starlette.exceptions import HTTPException
from starlette.requests import ClientDisconnect, Request
from starlette.responses import RedirectResponse, Response
from starlette.routing import Router

from postroom._internal.arguments import check_arguments
from postroom._internal.asgi_paths import path_below_mount, slash_redirect
from postroom._internal.redact import error_outline
from postroom.app import Postroom
from postroom.consumer import Consumer
from postroom.errors import SettingsError
from postroom.outboxes import Outboxes, TenantConsumer
from postroom.web import access
from postroom.web.access import Authorize, User
from postroom.web.charts import MAX_GAP
from postroom.web.context import Context, RedactError, read_form
from postroom.web.errors import PageError, page_error
from postroom.web.jobs import Jobs
from postroom.web.pages import actions, lists, message, overview, workers
from postroom.web.pages.message import Redact
from postroom.web.pages.reconcile import ReconcilePage
from postroom.web.rendering import ASSETS, HEADERS, asset, html
from postroom.web.targets import TargetCache

_TIMEOUT = 30.0
"""Seconds that a page may take; an action continues in the background."""
_SAMPLE_INTERVAL = 5.0
_SAMPLE_PAUSE = 20
"""After a slow reading, wait this many times as long, to spare the databases."""


class Console:
    """The web console, to mount in an ASGI application that keeps `postroom` open.

    app.mount("/postroom", Console(postroom, billing, authorize=authorize))
    """

    def __init__(
        self,
        postroom: Postroom | Outboxes,
        *consumers: Consumer | TenantConsumer,
        authorize: Authorize,
        redact: Redact | None = None,
        redact_error: RedactError | None = None,
        allowed_hosts: Collection[str] = (),
    ) -> None:
        """Show `postroom`, and the databases and queues of `consumers`; opens nothing.

        `authorize` gets each Starlette request, and returns its `User`, None to refuse it, or a
        response such as a redirect to a login page. `redact` gets a message and the user, and
        returns the message to show, or a text to show as its payload. `allowed_hosts` are the names
        in users' URLs, besides those of the loopback interface.

        An error may quote a payload, so with `redact` only its class and location are shown, unless
        `redact_error` is given. That gets the text and the user, and returns the text to show.
        """
        check_arguments(_arguments, SettingsError, postroom=postroom, consumers=consumers)
        if not callable(authorize):
            raise SettingsError("authorize must be a function from a request to a User or None")
        if redact is not None and not callable(redact):
            raise SettingsError("redact must be a function of a message and a user")
        if redact_error is None:
            redact_error = None if redact is None else lambda error, _: error_outline(error)
        elif not callable(redact_error) or inspect.iscoroutinefunction(redact_error):
            raise SettingsError("redact_error must be a synchronous function of a text and a user")
        self._redact_error = redact_error
        self._postroom = postroom
        self._authorize = authorize
        self._hosts = access.checked_hosts(allowed_hosts)
        self._targets = TargetCache(postroom, consumers)
        self._jobs = Jobs()
        self._reconcile = ReconcilePage()
        self._pages: Mapping[str, Callable[[Context], Awaitable[Response]]] = {
            "": overview.overview,
            "counts": overview.navigation_counts,
            "doctor": overview.doctor,
            "reconcile": self._reconcile,
            "search": lists.search,
            "dead": lists.dead,
            "held": lists.held_or_scheduled,
            "scheduled": lists.held_or_scheduled,
            "workers": workers.workers,
            "cancel": workers.cancel,
            "audit": lists.audit,
            "message": partial(message.message, redact),
            "pause": actions.pause_or_resume,
            "resume": actions.pause_or_resume,
            "trigger": actions.trigger,
            "preview": actions.preview,
            "apply": partial(actions.apply, self._jobs),
            "progress": partial(actions.progress, self._jobs),
        }

    @asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        """Sample the charts during the block, also while no browser has the overview open.

        At the end, it waits for the actions that are in progress.
        """
        # Separate tasks: a driver may swallow a cancellation, and the loop must not outlive it.
        tasks = [
            asyncio.create_task(self._sample(), name="console samples"),
            asyncio.create_task(self._targets.warm_up(), name="console warm-up"),
        ]
        try:
            yield
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.wait(tasks)
            await self._jobs.wait()
            await self._reconcile.close()
            await self._targets.close()

    async def __call__(self, scope: Any, receive: Any, send: Any) -> None:
        """Answer a request. As the outermost application, it also opens and closes `postroom`."""
        match scope["type"]:
            case "http":
                response = await self._respond(Request(scope, receive))
                await response(scope, receive, send)
            case "lifespan":
                await Router(lifespan=self._lifespan)(scope, receive, send)
            case _:
                await send({"type": "websocket.close"})

    async def routes(self, scope: Any, receive: Any, send: Any) -> None:
        """Do the same as a method, which Litestar needs for a mount."""
        await self(scope, receive, send)

    @asynccontextmanager
    async def _lifespan(self, _app: object) -> AsyncIterator[None]:
        async with self._postroom, self.running():
            yield

    async def _sample(self) -> None:
        while True:
            start = time.monotonic()
            await self._targets.history.read()
            pause = _SAMPLE_PAUSE * (time.monotonic() - start)
            await asyncio.sleep(min(max(_SAMPLE_INTERVAL, pause), MAX_GAP / 2))

    async def _respond(self, request: Request) -> Response:
        """Check the host and the credentials; an error up to there shows nothing of the system."""
        try:
            access.check_host(request, self._hosts)
            path = path_below_mount(request.scope)
            if (name := path.removeprefix("static/")) != path and name in ASSETS:
                return asset(name)
            if (url := slash_redirect(request.scope, path)) is not None:
                return RedirectResponse(url, 307, HEADERS)
            user = await access.authorized(self._authorize, request)
        except ClientDisconnect:
            return Response(status_code=400)
        except HTTPException as error:  # how Starlette and FastAPI refuse a request
            refusal = _bare_error(PageError(error.status_code, "No access", str(error.detail)))
            refusal.headers.update(error.headers or {})
            return refusal
        except Exception as error:  # noqa: BLE001 - `authorize` is the application's code
            return _bare_error(page_error(error))
        return await self._page(request, path, user) if isinstance(user, User) else user

    async def _page(self, request: Request, path: str, user: User) -> Response:
        context = Context(
            page=path,
            query=request.query_params,
            user=user,
            csrf=access.csrf_token(request),
            targets=self._targets,
            posted=False,
            redact_error=self._redact_error,
        )
        try:
            async with asyncio.timeout(_TIMEOUT):
                response = await self._checked_page(request, context)
        except ClientDisconnect:
            return Response(status_code=400)
        except Exception as error:  # noqa: BLE001 - a driver may raise anything
            shown = page_error(error)
            if "/" in path:  # relative links would be wrong
                return _bare_error(shown)
            response = context.render("error.html", error=shown, status=shown.status)
        if "/" not in path and request.cookies.get(access.CSRF_COOKIE) != context.csrf:
            access.set_cookie(request, response, access.CSRF_COOKIE, context.csrf)
        return response

    async def _checked_page(self, request: Request, context: Context) -> Response:
        if (page := self._pages.get(context.page)) is None:
            raise PageError(404, "Not found", "The console has no such page.")
        if request.method == "POST":
            context.require_operator()
            form = await read_form(request)
            access.check_csrf(request, form.get("csrf", ""))
            context = replace(context, posted=True, form=form)
        elif request.method not in {"GET", "HEAD"}:
            return Response(status_code=405, headers=HEADERS | {"allow": "GET, HEAD, POST"})
        needs_outbox = context.page not in {"", "counts"}
        if needs_outbox and self._targets.names is not None and context.outbox is None:
            return context.render("choose.html")
        clock = await self._targets.clock(context.outbox)
        with clock.as_current():
            return await page(context)


def _bare_error(error: PageError) -> Response:
    return html("refused.html", {"error": error}, status=error.status)


def _arguments(
    postroom: Postroom | Outboxes, consumers: Collection[Consumer | TenantConsumer]
) -> None:
    """The arguments of `Console` that are checked by their types."""
