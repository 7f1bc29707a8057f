"""What a consumer stores shares the fate of its transaction, over every kind of connection."""

from contextlib import suppress
from datetime import UTC, datetime, timedelta
from typing import Any
from uuid import UUID

import pytest

from postroom import Message, Route, Routes
from postroom.connections import run
from postroom.errors import InvalidMessage, NoTransaction
from postroom.store import Kept, Writer
from postroom.store.outcome import Dead, Retry
from postroom.store.statement import Statement
from postroom.stores.memory import MemoryStore
from tests.connections.client_groups import first_client_group, third_client_group

LATER = datetime.now(UTC) + timedelta(days=1)
EARLY = Retry(delay=timedelta(days=1), error="early", blocks=False)


class Changed(Exception):
    """The caller changed its mind."""


def everything(store: Writer) -> list[tuple[Statement, int]]:
    """Return statements in an order that makes sense, and how many rows each must affect."""
    kept = [
        Kept("billing", Message(id="new", type="t", payload=b"\0", key="a", version=3), EARLY, 1),
        Kept(
            "billing", Message(id="dead", type="t", payload=b"", key="b"), Dead("no", blocks=True)
        ),
        Kept("billing", Message(id="seen", type="t", payload=b"")),
    ]
    return [
        (store.start("billing", "seen", 0, most=1), 1),
        (store.start("billing", "seen", 0, most=1), 0),
        (store.mark("billing", "seen", key="a"), 1),
        (store.keep(kept), 2),
        (store.keep(kept), 0),
        (store.mark("billing", "next", key="b"), 0),
        (store.mark_many("billing", ["1", "2", "3"], keys={"1": "a", "2": "b"}), 2),
        (store.mark_many("billing", ["1", "4"]), 1),
        (store.advance("billing", "a", 1), 1),
        (store.advance("billing", "a", 3, gapless_from=1), 0),
        (store.passed("billing", "a", 3), 0),
        (store.advance("billing", "a", 2, gapless_from=1), 1),
        (store.hurry("billing", "a", up_to=2), 0),
        (store.hurry("billing", "a"), 1),
    ]


@first_client_group
async def test_every_statement_tells_by_its_rows_what_happened(shop: Any) -> None:
    """A repeat after a savepoint's rollback gives the same results."""
    statements = everything(shop.store)
    seen = []
    await shop.begin()
    for _ in range(2):
        with suppress(Changed):
            async with shop.savepoint():
                seen.append([await shop.run(statement) for statement, _ in statements])
                raise Changed
    await shop.commit()

    assert seen == [[rows for _, rows in statements]] * 2
    assert (shop.watcher.messages(), shop.watcher.inbox()) == ([], 0)


def test_the_memory_store_tells_the_same() -> None:
    store = MemoryStore()
    statements = everything(store)
    seen = []
    with store.begin() as transaction:
        for _ in range(2):
            with suppress(Changed), transaction.savepoint():
                seen.append([run(transaction, statement) for statement, _ in statements])
                raise Changed

    assert seen == [[rows for _, rows in statements]] * 2


@third_client_group
async def test_scheduled_messages_are_cancelled_and_moved(shop: Any) -> None:
    with pytest.raises(NoTransaction):
        await shop.cancel("a")
    await shop.begin()
    planned = [Message(type="t", payload=b"", deliver_at=LATER) for _ in range(3)]
    a, b, c, now = (one.id for one in await shop.put(*planned, Message(type="t", payload=b"")))
    await shop.commit()

    await shop.begin()
    with pytest.raises(InvalidMessage, match="time zone"):
        await shop.move(a, deliver_at=LATER.replace(tzinfo=None))
    done = [
        await shop.cancel(a, now),
        await shop.move(b, a, now, deliver_at=LATER),
        await shop.cancel(),
    ]
    await shop.commit()

    assert done == [1, 1, 0]
    assert shop.watcher.messages() == [b, c, now]


@pytest.mark.soak_except(
    "AsyncConnection-7_1",
    "AsyncConnection-wrong4",
    "AsyncSession-wrong0",
    "Connection-7_0",
    "Connection-wrong3",
    "Session-7_1",
    "Session-wrong4",
    "aiosqlite-wrong0",
    "sqlite3-7_0",
    "sqlite3-wrong3",
)
@pytest.mark.parametrize("wrong", [UUID(int=7), 7, b"7", ["7"], Message(type="t", payload=b"")])
async def test_only_a_text_is_an_id(file_shop: Any, wrong: Any) -> None:
    """The database would find nothing, or complain in its own words."""
    await file_shop.begin()

    with pytest.raises(TypeError, match=f"a string, not a {type(wrong).__name__}: pass"):
        await file_shop.cancel("a", wrong)
    with pytest.raises(TypeError, match=f"a string, not a {type(wrong).__name__}: pass"):
        await file_shop.move(wrong, deliver_at=LATER)
    await file_shop.rollback()


@third_client_group
async def test_a_message_for_two_consumers_is_counted_once(shop: Any) -> None:
    unaware = shop.outbox
    shop.outbox = type(unaware)(shop.store, routes=Routes([Route(consumers=("billing", "mail"))]))
    await shop.begin()
    planned = [Message(type="t", payload=b"", deliver_at=LATER) for _ in range(3)]
    a, b, c, now = (one.id for one in await shop.put(*planned, Message(type="t", payload=b"")))

    counts = [await shop.move(a, a, b, now, deliver_at=LATER), await shop.cancel(a, now)]
    shop.outbox = unaware
    counts.append(await shop.cancel(b))
    await shop.commit()

    assert counts == [2, 1, 1]
    assert shop.watcher.messages() == [c, c, now, now]
