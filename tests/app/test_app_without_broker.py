"""An application with only tasks shows no broker and runs no relay, until a message needs them."""

import asyncio
import re
from datetime import UTC, datetime, timedelta

import httpx
import pytest

from postroom import Postroom, Settings, events
from postroom.cli.runtime import is_broker_needed
from postroom.errors import SchemaMismatch
from postroom.operations import Operations
from postroom.relay import RelayOptions
from postroom.web import Console, User
from tests.support.application import OrderPlaced
from tests.support.waiting import until

RARELY = RelayOptions(
    renewal=timedelta(hours=1), lease=timedelta(hours=4), idle_poll=timedelta(hours=1)
)
OFTEN = RelayOptions(renewal=timedelta(milliseconds=50), idle_poll=timedelta(seconds=1))


@pytest.fixture(autouse=True)
def _in_empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def greet() -> None: ...


def task_app(seen, options=OFTEN, **arguments):
    settings = Settings(relay=options)
    app = Postroom.from_url(
        "sqlite:///shop.db", settings=settings, observers=[seen.append], **arguments
    )
    app.task(greet)
    return app


def put(app, **options):
    with app.begin() as session:
        app.put(session, OrderPlaced(42), **options)


def has(seen, kind):
    return any(isinstance(event, kind) for event in seen)


@pytest.mark.parametrize("arguments", [{}, {"broker": "sqlite:///postroom-broker.db"}])
async def test_only_a_configured_broker_is_shown(arguments):
    async with task_app([], **arguments) as app:
        await app.store.migrate()
        console = Console(app, authorize=lambda _: User(name="ann"), allowed_hosts=["localhost"])
        browser = httpx.AsyncClient(transport=httpx.ASGITransport(console))

        async with app.running_relay(), console.running(), browser:
            await until(lambda: app.health.report().ready)
            views = [
                str(app.health.report().parts),
                str((await Operations(app).checks()).checked),
                (await browser.get("http://localhost/")).raise_for_status().text,
            ]

    assert is_broker_needed(app, app.consumers) == bool(arguments)
    for view in views:
        assert bool(re.search(r"(?i)\b(broker|relay)", view)) == bool(arguments), view


@pytest.mark.parametrize(
    "options", [{}, {"deliver_at": datetime(2100, 1, 1, tzinfo=UTC)}], ids=["ready", "scheduled"]
)
async def test_the_first_message_starts_the_relay(options):
    async with task_app(seen := []) as app:
        await app.store.migrate()
        async with app.running_relay():
            await until(lambda: app.health.report().ready)
            assert not has(seen, events.RelayStarted)

            await asyncio.to_thread(put, app, **options)

            await until(lambda: has(seen, events.RelayStarted if options else events.Sent))


async def test_a_stop_does_not_wait_for_the_next_look():
    async with task_app(seen := [], RARELY) as app:
        await app.store.migrate()
        async with app.running_relay():
            await until(lambda: app.health.report().ready)
            put(app)

    assert has(seen, events.RelayStarted)


async def test_status_reports_a_message_that_waits_for_a_relay():
    async with task_app([]) as app:
        await app.store.migrate()
        put(app)

        status = await Operations(app).status()

    assert status.needs_broker
    assert any("no relay alive" in problem for problem in status.problems)


async def test_missing_tables_are_still_an_error():
    async with task_app([]) as app:
        with pytest.raises(SchemaMismatch):
            await app.run_relay()
