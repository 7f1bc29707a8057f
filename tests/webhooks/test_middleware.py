"""Every framework's receiver, with middleware before and after it."""

import asyncio
import hmac
import multiprocessing
import sqlite3
from concurrent.futures import ProcessPoolExecutor
from contextlib import closing
from urllib.parse import urlencode

import pytest

from postroom.webhooks import GitHub, WebhookReceiver, views
from tests.webhooks import sites

EVENT = '{"name": "ü"}'
FORM = urlencode({"payload": EVENT}).encode()
SOAK_SITES = ("flask", "django", "django_asgi")
SITES = ["flask_scoped", "starlette"]
SITES += [pytest.param(name, marks=pytest.mark.soak) for name in SOAK_SITES]


@pytest.fixture(scope="module")
def database(tmp_path_factory):
    return tmp_path_factory.mktemp("sites") / "shop.db"


@pytest.fixture(scope="module")
def django_process(database):
    spawn = multiprocessing.get_context("spawn")
    with ProcessPoolExecutor(1, spawn, sites.start_django, (database,)) as process:
        yield process


@pytest.fixture
async def post(request, database, site):
    """Return a function that posts a form, and returns the visit and the stored payloads."""

    async def post_form(action, when, body=FORM):
        visit = sites.Visit(database, action, when, signed(body), body)
        if site == "starlette":
            await sites.starlette_site(visit)
        elif site.startswith("flask"):
            await asyncio.to_thread(sites.flask_site, visit, extension=site == "flask")
        else:
            visit = process.submit(sites.django_site, visit, asgi=site == "django_asgi").result()
        rows = connection.execute("select payload from postroom_outbox")
        return visit, [payload.decode() for (payload,) in rows]

    process = request.getfixturevalue("django_process") if site.startswith("django") else None
    await sites.migrate(database)
    with closing(sqlite3.connect(database)) as connection:
        connection.executescript("delete from postroom_outbox; delete from postroom_inbox")
        yield post_form


def signed(body):
    return {
        "content-type": "application/x-www-form-urlencoded",
        "x-hub-signature-256": "sha256=" + hmac.digest(sites.SECRET.encode(), body, "sha256").hex(),
        "x-github-event": "push",
        "x-github-delivery": "1",
    }


@pytest.mark.parametrize("when", ["before", "after"])
@pytest.mark.parametrize("action", ["body", "form", "body+form", "stream"])
@pytest.mark.parametrize("site", SITES)
async def test_middleware_that_reads_the_request(post, site, action, when, caplog):
    keeps_no_copy = action == "stream" or (action == "form" and not site.startswith("django"))

    visit, stored = await post(action, when)

    assert visit.seen == (EVENT if "form" in action else FORM)
    if when == "before" and keeps_no_copy:
        assert (visit.status, stored) == (500, [])
        assert "already read by middleware" in visit.text
        assert "signature" not in caplog.text
        assert ("request.data" in caplog.text) == site.startswith("flask")
    else:
        assert (visit.status, stored) == (200, [EVENT])


@pytest.mark.parametrize("when", ["before", "after"])
@pytest.mark.parametrize("site", SITES)
async def test_middleware_that_uses_the_session(post, when):
    visit, stored = await post("session", when)

    assert (visit.status, stored) == (200, [EVENT])
    assert visit.seen == (0 if when == "before" else 1)


@pytest.mark.soak
@pytest.mark.parametrize("site", SITES)
async def test_a_body_above_the_frameworks_own_limit(post):
    body = b"payload=" + b"1" * 3_000_000

    visit, stored = await post("body", "after", body)

    assert (visit.status, len(stored), len(visit.seen)) == (200, 1, len(body))


async def test_asgi_middleware_that_keeps_the_body_causes_no_hang(make_app, monkeypatch, caplog):
    monkeypatch.setattr(views, "_BODY_START_SECONDS", 0.01)
    receiver = WebhookReceiver(make_app(), "source", GitHub(sites.SECRET))

    async def middleware(scope, receive, send):
        while (await receive())["more_body"]:
            pass
        await receiver(scope, receive, send)

    visit = sites.Visit(None, "stream", "before", signed(FORM), FORM)
    await sites.post_to_asgi(middleware, visit)

    assert visit.status == 500
    assert "Middleware must pass the body on" in caplog.text
