"""A GitHub receiver in each framework, with middleware that acts before or after it."""

# ruff: noqa: PLC0415, PLW0108 - each site imports only its framework; `request` is a proxy

import asyncio
from dataclasses import dataclass
from pathlib import Path

import httpx

from postroom import Postroom
from postroom.stores.sqlite import SqliteStore
from postroom.webhooks import GitHub, WebhookReceiver

SECRET = "secret"  # noqa: S105
COUNT = "select count(*) from postroom_outbox"
urlpatterns = []


@dataclass
class Visit:
    """One request, and what the middleware and the sender saw of it."""

    database: Path
    action: str
    when: str
    headers: dict
    body: bytes
    seen: object = None
    status: int = 0
    text: str = ""

    def act(self, when, actions):
        if when == self.when:
            self.seen = actions[self.action]()

    def answered(self, response):
        self.status, self.text = response.status_code, response.text
        return self


async def migrate(path):
    store = SqliteStore(path)
    await store.open()
    await store.migrate()
    await store.close()


def flask_site(visit, *, extension):
    from flask import Flask, request
    from flask_sqlalchemy import SQLAlchemy
    from sqlalchemy import create_engine, text
    from sqlalchemy.orm import scoped_session, sessionmaker

    from postroom.integrations.flask import FlaskPostroom

    web, url = Flask("shop"), f"sqlite:///{visit.database}"
    if extension:
        web.config.update(SQLALCHEMY_DATABASE_URI=url, POSTROOM_BROKER="memory:")
        app = FlaskPostroom(db := SQLAlchemy(web), web)
        session = db.session
    else:
        session = scoped_session(sessionmaker(create_engine(url)))
        app = Postroom.from_engine(session, broker="memory:")
        web.teardown_appcontext(lambda _: session.remove())
    actions = {
        "body": lambda: request.get_data(),
        "form": lambda: request.form["payload"],
        "body+form": lambda: request.get_data() and request.form["payload"],
        "stream": lambda: request.stream.read(),
        "session": lambda: session.scalar(text(COUNT)),
    }
    web.before_request(lambda: visit.act("before", actions))
    web.after_request(lambda response: visit.act("after", actions) or response)
    web.post("/hook")(WebhookReceiver(app, "source", GitHub(SECRET)).flask_view)
    response = web.test_client().post("/hook", data=visit.body, headers=visit.headers)
    with web.app_context():
        pool = session.get_bind().pool
    assert not pool.checkedout()
    pool.dispose()
    return visit.answered(response)


async def starlette_site(visit):
    from urllib.parse import parse_qs

    from sqlalchemy import text
    from sqlalchemy.ext.asyncio import async_scoped_session, async_sessionmaker, create_async_engine
    from sqlalchemy.pool import AsyncAdaptedQueuePool
    from starlette.applications import Starlette
    from starlette.middleware.base import BaseHTTPMiddleware

    # Older SQLAlchemy gives aiosqlite no pool by default, and the test counts its connections.
    url = f"sqlite+aiosqlite:///{visit.database}"
    engine = create_async_engine(url, poolclass=AsyncAdaptedQueuePool)
    session = async_scoped_session(async_sessionmaker(engine), lambda: "one request")
    app = Postroom.from_engine(session, broker="memory:")

    async def act(request):
        if visit.action == "session":
            return await session.scalar(text(COUNT))
        if "body" in visit.action:
            await request.body()
        # `request.form()` reads the same stream, but needs another package.
        body = b"".join([chunk async for chunk in request.stream()])
        return parse_qs(body.decode())["payload"][0] if "form" in visit.action else body

    async def middleware(request, call_next):
        if visit.when == "before":
            visit.seen = await act(request)
            return await call_next(request)
        await request.body()  # Starlette keeps no body that only the endpoint has read
        response = await call_next(request)
        visit.seen = await act(request)
        return response

    web = Starlette()
    web.add_middleware(BaseHTTPMiddleware, dispatch=middleware)
    web.add_route("/hook", WebhookReceiver(app, "source", GitHub(SECRET)))
    await post_to_asgi(web, visit)
    await session.remove()
    assert not engine.pool.checkedout()
    await engine.dispose()
    return visit


async def post_to_asgi(web, visit):
    async with httpx.AsyncClient(transport=httpx.ASGITransport(web)) as client:
        url = "http://localhost/hook"
        return visit.answered(await client.post(url, content=visit.body, headers=visit.headers))


def start_django(database):
    """Django's settings are global, so this needs a process of its own."""
    import django
    from django.conf import settings
    from django.urls import path

    settings.configure(
        ALLOWED_HOSTS=["*"],
        DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": str(database)}},
        INSTALLED_APPS=["postroom.integrations.django"],
        MIDDLEWARE=["django.middleware.csrf.CsrfViewMiddleware", f"{__name__}.django_middleware"],
        ROOT_URLCONF=__name__,
        SECRET_KEY=SECRET,
    )
    django.setup()
    from postroom.integrations.django import DjangoPostroom

    receiver = WebhookReceiver(DjangoPostroom(), "source", GitHub(SECRET))
    urlpatterns.append(path("hook", receiver.django_view))


def django_middleware(get_response):
    from django.conf import settings
    from django.db import connection

    def middleware(request):
        actions = {
            "body": lambda: request.body,
            "form": lambda: request.POST["payload"],
            "body+form": lambda: request.body and request.POST["payload"],
            "stream": request.read,
            "session": lambda: connection.cursor().execute(COUNT).fetchone()[0],
        }
        settings.VISIT.act("before", actions)
        response = get_response(request)
        settings.VISIT.act("after", actions)
        return response

    return middleware


def django_site(visit, *, asgi):
    from django.conf import settings
    from django.core.handlers.asgi import ASGIHandler
    from django.core.handlers.wsgi import WSGIHandler

    settings.VISIT = visit
    if asgi:
        return asyncio.run(post_to_asgi(ASGIHandler(), visit))
    with httpx.Client(transport=httpx.WSGITransport(WSGIHandler())) as client:
        url = "http://localhost/hook"
        return visit.answered(client.post(url, content=visit.body, headers=visit.headers))
