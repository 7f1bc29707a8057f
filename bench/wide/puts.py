"""A transaction with an order and a put, against the same with a hand-written outbox insert."""

import asyncio
import os
import sqlite3
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import closing
from functools import partial
from itertools import count
from typing import Any
from uuid import uuid4

import asyncpg
import django
import psycopg
import psycopg2
import pymysql
from django.conf import settings
from django.db import connection as django_connection
from django.db.transaction import atomic
from sqlalchemy import Engine, make_url, text
from sqlalchemy.ext.asyncio import async_sessionmaker, create_async_engine
from sqlalchemy.orm import sessionmaker

from bench.wide import shop, tables
from bench.wide.events import LIBRARIES, Library
from bench.wide.rows import Arguments, arguments
from bench.wide.tables import BY_HAND, INSERT_EFFECT
from postroom import Postroom

type Commit = Callable[[Sequence[Any], bool], object]
"""Commits an order, and these events with Postroom or else by hand."""

_BASELINE = "a hand-written outbox"
_SHAPES = {"1 message": (1, 3), "700 messages": (700, 3), "1 of 70 KB": (1, 1400)}
_INSERT = "insert into by_hand (id, type, k, payload) values ({}, {}, {}, {})"
_PERCENT = _INSERT.format(*["%s"] * 4)
_DATACLASS = LIBRARIES["dataclass"]
_ORDER = text(INSERT_EFFECT)


def _rows(events: Sequence[Any], library: Library = _DATACLASS) -> list[tuple[object, ...]]:
    return [(str(uuid4()), "shop.placed", event.name, library.dump(event)) for event in events]


def _mappings(events: Sequence[Any]) -> list[dict[str, object]]:
    return [dict(zip(("id", "type", "k", "payload"), row, strict=True)) for row in _rows(events)]


def _on_connection(
    connection: Any, insert: str, library: Library = _DATACLASS
) -> Callable[[Sequence[Any], bool], None]:
    def commit(events: Sequence[Any], is_ours: bool) -> None:
        with closing(connection.cursor()) as cursor:
            cursor.execute(INSERT_EFFECT)
            if is_ours:
                shop.app.put(connection, *events)
            else:
                cursor.executemany(insert, _rows(events, library))
        connection.commit()

    return commit


def _in_session(engine: Engine, put: Callable[[Any, Sequence[Any]], object]) -> Commit:
    own_sessions = sessionmaker(engine)

    def commit(events: Sequence[Any], is_ours: bool) -> None:
        with shop.app.begin() if is_ours else own_sessions.begin() as session:
            session.execute(_ORDER)
            if is_ours:
                put(session, events)
            else:
                session.execute(BY_HAND.insert(), _mappings(events))

    return commit


async def _clients(given: Arguments, engine: Engine) -> AsyncIterator[tuple[str, Commit]]:
    url = make_url(given.url)
    if given.database == "SQLite":
        yield "sqlite3", _on_connection(sqlite3.connect(url.database), _INSERT.format(*"????"))
    elif given.database == "MySQL":
        connection = pymysql.connect(**url.translate_connect_args(username="user"))
        yield "PyMySQL", _on_connection(connection, _PERCENT)
    else:
        yield "psycopg", _on_connection(psycopg.connect(given.url), _PERCENT)
        yield "psycopg2", _on_connection(psycopg2.connect(given.url), _PERCENT)
        yield "asyncpg", partial(_with_asyncpg, await asyncpg.connect(given.url))
    yield "Session", _in_session(engine, lambda session, events: shop.app.put(session, *events))
    yield "defer", _in_session(engine, lambda s, events: [shop.work.defer(s, e) for e in events])

    async_engine = create_async_engine(given.engine_url(awaited=True))
    app = Postroom.from_engine(async_engine, broker="memory:")
    yield "AsyncSession", partial(_with_async_session, app, async_sessionmaker(async_engine))
    await async_engine.dispose()

    os.environ["DJANGO_ALLOW_ASYNC_UNSAFE"] = "true"  # only the timing is async
    settings.configure(**shop.django_settings(given))
    django.setup()
    yield "Django", _with_django


async def _with_asyncpg(connection: Any, events: Sequence[Any], is_ours: bool) -> None:
    async with connection.transaction():
        await connection.execute(INSERT_EFFECT)
        if is_ours:
            await shop.app.put(connection, *events)
        else:
            await connection.executemany(_INSERT.format("$1", "$2", "$3", "$4"), _rows(events))


async def _with_async_session(
    app: Postroom, sessions: Any, events: Sequence[Any], is_ours: bool
) -> None:
    async with sessions.begin() as session:
        await session.execute(_ORDER)
        if is_ours:
            app.put(session, *events)
        else:
            await session.execute(BY_HAND.insert(), _mappings(events))


def _with_django(events: Sequence[Any], is_ours: bool) -> None:
    from postroom.integrations.django import put  # noqa: PLC0415 - after Django's setup

    with atomic(), django_connection.cursor() as cursor:
        cursor.execute(INSERT_EFFECT)
        if is_ours:
            put(*events)
        else:
            cursor.executemany(_PERCENT, _rows(events))


async def _compare(given: Arguments, case: str, commit: Commit, events: Sequence[Any]) -> None:
    ours, theirs = (partial(commit, events, is_ours) for is_ours in (True, False))
    await given.compare(case, ours, _BASELINE, theirs)


async def main(given: Arguments) -> None:
    """Measure each client, the unique put and, on SQLite, each payload library."""
    engine = tables.create(given)
    async for client, commit in _clients(given, engine):
        for shape, (messages, lines) in _SHAPES.items():
            events = [_DATACLASS.event(number, lines) for number in range(messages)]
            await _compare(given, f"put {shape}, {client}", commit, events)

    values = count()
    unique = _in_session(engine, lambda s, events: shop.app.put(s, *events, unique=next(values)))
    await _compare(given, "unique put", unique, [_DATACLASS.event(0, 3)])

    for name, library in list(LIBRARIES.items())[1:] if given.database == "SQLite" else ():
        connection = sqlite3.connect(make_url(given.url).database)
        commit = _on_connection(connection, _INSERT.format(*"????"), library)
        for shape, (messages, lines) in _SHAPES.items():
            events = [library.event(number, lines) for number in range(messages)]
            await _compare(given, f"put {shape}, {name}", commit, events)


if __name__ == "__main__":
    asyncio.run(main(arguments()))
