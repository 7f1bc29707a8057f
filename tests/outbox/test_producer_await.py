"""A producer's transaction does not commit without a put that lacks its `await`."""

import asyncio
from contextlib import suppress

import pytest
import sqlalchemy as sa
from sqlalchemy.ext.asyncio import async_scoped_session, async_sessionmaker, create_async_engine
from sqlalchemy.orm import Mapped, mapped_column, registry

from postroom import Message, Outbox
from postroom.stores.sqlite import SqliteStore

pytestmark = pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")
MESSAGE = Message(type="order.placed", topic="orders", payload=b"{}")
REFUSAL = r"test_producer_await.py:\d+ was not awaited before the commit"


@registry().mapped
class Order:
    __tablename__ = "orders"
    id: Mapped[int] = mapped_column(primary_key=True)


@pytest.fixture
async def outbox(tmp_path):
    store = SqliteStore(tmp_path / "shop.db")
    await store.open()
    await store.migrate()
    await store.close()
    return Outbox(store)


@pytest.fixture(params=["session", "scoped", "connection"])
async def target(request, tmp_path):
    engine = create_async_engine(f"sqlite+aiosqlite:///{tmp_path / 'shop.db'}")
    async with engine.begin() as connection:
        await connection.run_sync(Order.__table__.create)
    sessions = async_sessionmaker(engine)
    if request.param == "connection":
        target = await engine.connect()
    else:
        target = sessions() if request.param == "session" else async_scoped_session(sessions, int)
    yield target
    await target.close()
    await engine.dispose()


async def rows_after_next_order(outbox, target):
    await target.rollback()
    await target.execute(sa.insert(Order))
    await outbox.put(target, MESSAGE)
    await target.commit()
    counts = "select (select count(*) from orders), count(*) from postroom_outbox"
    return (await target.execute(sa.text(counts))).one()


@pytest.mark.parametrize("form", ["first", "bound", "cancel"])
async def test_the_commit_fails_and_the_next_one_works(outbox, target, form):
    if form == "first":
        outbox.put(target, MESSAGE)
    await target.execute(sa.insert(Order))
    if form == "bound":
        outbox.bind(target).put(MESSAGE)
    elif form == "cancel":
        outbox.cancel(target, "id")

    with pytest.raises(TypeError, match=REFUSAL):
        await target.commit()
    with suppress(TypeError, sa.exc.InvalidRequestError):
        await target.commit()

    assert await rows_after_next_order(outbox, target) == (1, 1)


async def test_a_rollback_ends_the_refusal(outbox, target):
    await target.execute(sa.insert(Order))
    outbox.put(target, MESSAGE)

    assert await rows_after_next_order(outbox, target) == (1, 1)


@pytest.mark.parametrize("target", ["session"], indirect=True)
@pytest.mark.parametrize("moment", ["before_commit", "before_flush", "after_flush"])
async def test_a_listener_that_does_not_await_fails_the_commit(outbox, target, moment):
    def put(*_):
        outbox.put(target, MESSAGE)

    sa.event.listen(target.sync_session, moment, put, once=True)
    target.add(Order())

    with pytest.raises(TypeError, match=REFUSAL):
        await target.commit()

    assert await rows_after_next_order(outbox, target) == (1, 1)


async def test_a_put_may_be_awaited_later_and_in_a_task(outbox, target):
    put = outbox.put(target, Message(type="order.paid", topic="orders", payload=b"{}"))
    await target.commit()
    await target.execute(sa.insert(Order))
    await asyncio.create_task(put)
    await target.commit()

    assert await rows_after_next_order(outbox, target) == (2, 2)
