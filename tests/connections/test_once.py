"""An effect that happens once inside a transaction of the caller's own."""

import re
import sqlite3
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest
import sqlalchemy as sa
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import Session

from postroom import Inbox
from postroom.connections import aiosqlite_transactions, sqlite3_transactions
from postroom.connections.sqlalchemy import begin_immediately
from postroom.errors import NoTransaction
from postroom.stores.memory import MemoryStore
from postroom.stores.sqlite import SqliteStore
from tests.connections.client_groups import first_client_group, third_client_group
from tests.support.orders import DUPLICATE, Order

OPENS = (
    r"open one first: "
    r'(await )?(connection\.execute\("BEGIN IMMEDIATE"\)|connection\.cursor\(\)\.execute'
    r"|connection\.begin\(\)"
    r"|(async )?with (connection\.transaction|engine\.begin|session\.begin)\(\))"
)


class Failed(Exception):
    """The effect has failed."""


@third_client_group
async def test_a_failed_effect_takes_back_itself_alone(shop: Any) -> None:
    """Neither the caller's other changes are lost, nor is the message taken for seen."""
    await shop.begin()
    await shop.order("before")
    with suppress(Failed):
        async with shop.once("shipping", "m") as first:
            await shop.order("lost")
            raise Failed
    seen = [first]
    for name in ("kept", "copy"):
        async with shop.once("shipping", "m") as first:
            if first:
                await shop.order(name)
        seen.append(first)
    await shop.commit()

    assert seen == [True, True, False]
    assert shop.watcher.orders() == ["before", "kept"]
    assert shop.watcher.inbox() == 1


@first_client_group
async def test_an_error_that_the_effect_swallows_harms_nothing_else(shop: Any) -> None:
    """PostgreSQL would ignore whatever the caller does next, and roll back at the commit."""
    await shop.begin()
    await shop.order("before")
    took_effect = False
    with suppress(Exception):
        async with shop.once("shipping", "m"):
            with suppress(*DUPLICATE):
                await shop.order("before")
        took_effect = True
    await shop.order("after")
    await shop.commit()

    assert shop.watcher.orders() == ["after", "before"]
    assert shop.watcher.inbox() == int(took_effect)


async def test_of_two_side_by_side_none_succeeds_that_the_other_has_undone(
    path: Path, store: SqliteStore
) -> None:
    """On one connection they cannot be apart: the later one is a part of the first."""
    inbox = Inbox(store, "shipping")
    async with aiosqlite_transactions(path)() as connection:
        first, second = (inbox.once_async(connection, name) for name in "ab")
        await first.__aenter__()
        await second.__aenter__()
        assert not await first.__aexit__(Failed, Failed(), None)

        with pytest.raises(sqlite3.OperationalError, match="no such savepoint"):
            await second.__aexit__(None, None, None)


@third_client_group
async def test_it_needs_a_transaction(shop: Any) -> None:
    """The error must not advise a write first, which would precede the duplicate check."""
    with pytest.raises(NoTransaction, match=OPENS) as refused:
        async with shop.once("shipping", "m"):
            pass

    assert not re.search("data|write", refused.value.reason)


def test_what_a_session_has_still_to_write_survives(path: Path, store: SqliteStore) -> None:
    engine = begin_immediately(sa.create_engine(f"sqlite:///{path}"))
    inbox = Inbox(store, "shipping")
    with Session(engine, autoflush=False) as session:
        before = Order(id="before")
        session.add(before)
        with suppress(Failed), inbox.once(session, "m"):
            session.add(Order(id="lost"))
            before.id = "changed"
            raise Failed
        session.commit()
        orders = session.scalars(sa.select(Order.id)).all()
    engine.dispose()

    assert orders == ["before"]


async def test_what_an_async_session_has_still_to_write_survives(
    path: Path, store: SqliteStore
) -> None:
    engine = begin_immediately(create_async_engine(f"sqlite+aiosqlite:///{path}"))
    inbox = Inbox(store, "shipping")
    async with AsyncSession(engine) as session:
        session.add(Order(id="before"))
        with suppress(Failed):
            async with inbox.once_async(session, "m"):
                session.add(Order(id="lost"))
                raise Failed
        await session.commit()
        orders = (await session.scalars(sa.select(Order.id))).all()
    await engine.dispose()

    assert orders == ["before"]


@pytest.mark.parametrize(
    ("message_id", "said"), [("", "id is missing"), (None, "id is missing"), (7, "not 7: pass '7'")]
)
def test_what_is_no_id_is_refused(message_id: Any, said: str) -> None:
    store = MemoryStore()
    inbox = Inbox(store, "shipping")

    with (
        store.begin() as transaction,
        pytest.raises((TypeError, ValueError), match=said),
        inbox.once(transaction, message_id),
    ):
        pass


async def test_it_works_on_the_memory_store() -> None:
    store = MemoryStore()
    inbox = Inbox(store, "shipping")
    with store.begin() as transaction:
        with suppress(Failed), inbox.once(transaction, "m"):
            raise Failed
        with inbox.once(transaction, "m") as again:
            pass
    async with store.begin() as transaction, inbox.once_async(transaction, "m") as copy:
        pass

    assert (again, copy) == (True, False)


async def test_an_effect_that_has_not_run_is_not_remembered(path: Path) -> None:
    """`apply` was given what `apply_async` takes, or a function that forgets to await."""
    inbox, called = Inbox(SqliteStore(path), "shipping"), []

    async def effect(_connection: object) -> None:
        called.append(1)

    async def forgetful(connection: object) -> object:
        return effect(connection)

    with pytest.raises(TypeError, match="the effect has not run, it returned a coroutine"):
        inbox.apply(sqlite3_transactions(path), "m", effect)
    with pytest.raises(TypeError, match="the effect has not run, it returned a coroutine"):
        await inbox.apply_async(aiosqlite_transactions(path), "m", forgetful)
    first = await inbox.apply_async(aiosqlite_transactions(path), "m", effect)

    assert (first, called) == (True, [1])
