"""The pages of the web console, among many sent rows and dead letters."""

import asyncio
import html
import re
import sqlite3
import statistics
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import asynccontextmanager, closing
from dataclasses import dataclass
from datetime import timedelta
from pathlib import Path
from urllib.parse import urlencode

import httpx

from bench import fixtures
from bench.incident import CONSUMERS, ERRORS, RARE_TYPE, Incident
from bench.postgresql.database import PostgresqlDatabase
from bench.report import Result
from bench.scale import Scale
from bench.search import PAYLOAD, PER_KEY, seconds
from postroom import Postroom, Settings
from postroom._internal.clock import from_micros, to_micros
from postroom.connections import run, run_async
from postroom.message import Message
from postroom.operations.dead.causes import cause_id, cause_of
from postroom.outcome import Dead
from postroom.statement import Statement
from postroom.store import Kept, Store, inbox_route
from postroom.stores.sqlite import SqliteStore
from postroom.web import Console, User

_GOAL = 300.0
_LOOKS = 5
_REUSE = 1.1
"""Seconds after which the overview reads the database again."""

Write = Callable[[Statement], Awaitable[object]]


@dataclass(frozen=True, slots=True)
class _Page:
    name: str
    path: str
    expected: str
    goal: float | None = _GOAL
    follow: bool = False
    """Whether the time includes the next pages, up to the one with the expected text."""


def measure_sqlite(directory: Path, scale: Scale) -> Iterator[Result]:
    """Measure on SQLite."""
    path, incident = directory / "incident.db", Incident(scale.sent)
    incident.fill_sqlite(path)

    async def write(statement: Statement) -> None:
        with closing(sqlite3.connect(path, isolation_level=None)) as connection:
            connection.execute("begin immediate")
            run(connection, statement)
            connection.execute("commit")

    yield from asyncio.run(_measure(SqliteStore(path), write, incident, scale.suffix))
    path.unlink()


def measure_postgresql(database: PostgresqlDatabase, scale: Scale) -> Iterator[Result]:
    """Measure on PostgreSQL."""
    incident = Incident(scale.sent)
    asyncio.run(incident.fill_postgresql(database))

    async def write(statement: Statement) -> None:
        async with database.connected() as connection, connection.transaction():
            await run_async(connection, statement)

    yield from asyncio.run(_measure(database.store(), write, incident, scale.suffix))


def _pages(incident: Incident) -> list[_Page]:
    cause = cause_id(inbox_route(CONSUMERS[0]), cause_of(_error(1)))
    until = from_micros(incident.end) - timedelta(days=3)
    since = until - timedelta(hours=1)
    hour = urlencode({"since": since.isoformat(), "until": until.isoformat()})
    in_hour = incident.id_of(incident.number_at(to_micros(until)) - 1)
    old, new = incident.id_of(0), incident.id_of(incident.rows - 2)
    chain, in_chain = "/search?correlation=checkout-1", incident.id_of(PER_KEY)
    late_page = incident.dead * 9 // 10 // 50
    newest = incident.id_of(2 * incident.rows + incident.dead // 5 - 1)
    return [
        _Page("overview", "/", "inbox:billing"),
        _Page("search", "/search", newest),
        _Page("search by key", "/search?key=order-1", incident.id_of(PER_KEY)),
        _Page("search by type", f"/search?type={fixtures.topic()}", newest),
        _Page("search by a rare type", f"/search?type={RARE_TYPE}", old, follow=True),
        _Page("search, the last hour", "/search?since=1h", newest),
        _Page("search, an hour three days ago", f"/search?{hour}", in_hour),
        _Page(
            "search, an hour three days ago, all rows", f"/search?{hour}&complete=1", in_hour, None
        ),
        _Page("search by correlation id, one page", chain, "checkout-1", 2000.0),
        _Page("search by correlation id, to the match", chain, in_chain, None, follow=True),
        _Page("dead letters", "/dead", cause),
        _Page("dead letters of a cause", f"/dead?cause={cause}", "PaymentDeclined"),
        _Page(f"dead letters, page {late_page}", f"/dead?page={late_page}", "message?id="),
        _Page("held keys", "/held", "order-10"),
        _Page("scheduled", "/scheduled", incident.id_of(2 * incident.rows)),
        _Page("audit log", "/audit", "web:alice"),
        _Page("message, new", f"/message?id={new}", "article-0006"),
        _Page("message, six days old", f"/message?id={old}", "article-0006"),
        _Page("message, six days old, all rows", f"/message?id={old}&complete=1", old, None),
        _Page("preview of a cause", f"/preview?action=replay&cause={cause}", "token", None),
    ]


async def _measure(store: Store, write: Write, incident: Incident, suffix: str) -> list[Result]:
    """Time the first request on a new console, and later ones that each follow a new failure."""
    results = []
    async with Postroom(Settings(broker="memory:"), store=store, observers=()) as postroom:
        for page in _pages(incident):
            async with _client(postroom) as client:
                first, later = await seconds(_get(client, page)), []
                for number in range(_LOOKS):
                    message = Message(type=fixtures.topic(), payload=PAYLOAD)
                    failure = Dead(_error(number), blocks=False)
                    await write(store.keep([Kept(CONSUMERS[0], message, failure)]))
                    await asyncio.sleep(_REUSE if page.path == "/" else 0)
                    later.append(await seconds(_get(client, page)))
            times = {"first": first, "median": statistics.median(later), "worst": max(later)}
            results += [
                Result(
                    name=f"{page.name}, {which}{suffix}",
                    value=one * 1000,
                    unit="ms",
                    goal=page.goal,
                )
                for which, one in times.items()
            ]
    return results


@asynccontextmanager
async def _client(postroom: Postroom) -> AsyncIterator[httpx.AsyncClient]:
    console = Console(postroom, authorize=lambda _request: User("bench", role="operator"))
    transport = httpx.ASGITransport(console)
    async with httpx.AsyncClient(transport=transport, base_url="http://127.0.0.1") as client:
        yield client


async def _get(client: httpx.AsyncClient, page: _Page) -> None:
    response = await client.get(page.path)
    while page.follow and page.expected not in response.text:
        link = re.search(r'rel="next" href="([^"]+)"', response.text)
        assert link, f"no page of {page.path} has {page.expected}"
        response = await client.get(response.url.join(html.unescape(link[1])))
    assert response.status_code == httpx.codes.OK, f"{page.path}: {response.status_code}"
    assert page.expected in response.text, f"{page.path} lacks {page.expected}"


def _error(number: int) -> str:
    return ERRORS[0].format(number=number, uuid=Incident.id_of(number))
