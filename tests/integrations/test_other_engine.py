"""Objects of a session on another engine are current in the next run, and stay readable."""

import copy
import gc
import pickle
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
import sqlmodel
from sqlalchemy import ForeignKey, create_engine, event, select, update
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import (
    DeclarativeBase,
    Mapped,
    Session,
    load_only,
    mapped_column,
    registry,
    relationship,
)
from sqlalchemy.orm.exc import DetachedInstanceError

from postroom._internal.logs import warn_once
from postroom.sessions import expiry
from postroom.sessions.uncommitted import UsedSessions


class Model(DeclarativeBase):
    pass


class Account(Model):
    __tablename__ = "account"
    id: Mapped[int] = mapped_column(primary_key=True)
    balance: Mapped[int]
    cards: Mapped[list[Card]] = relationship(back_populates="account", lazy="selectin")


class Card(Model):
    __tablename__ = "card"
    id: Mapped[int] = mapped_column(primary_key=True)
    account_id: Mapped[int] = mapped_column(ForeignKey("account.id"))
    account: Mapped[Account] = relationship(back_populates="cards")


class SqlModel(sqlmodel.SQLModel, registry=registry()):
    pass


class Balance(SqlModel, table=True):
    __tablename__ = "account"
    id: int = sqlmodel.Field(primary_key=True)
    balance: int


@pytest.fixture
def engine(tmp_path):
    warn_once.cache_clear()
    engine = create_engine(f"sqlite:///{tmp_path}/ledger.db")
    Model.metadata.create_all(engine)
    with Session(engine) as session, session.begin():
        session.add_all(Account(id=n, balance=100, cards=[Card(id=n)]) for n in range(1, 6))
    yield engine
    engine.dispose()


def deposit_and_add_card(engine):
    with engine.begin() as connection:
        connection.exec_driver_sql("update account set balance = balance + 50")
        connection.exec_driver_sql("insert into card values (9, 1)")


def load_in_a_run(session):
    with UsedSessions():
        return session.get(Account, 1)


def values_of(account):
    card_ids = [card.id for card in account.cards]
    return account.balance, card_ids


def values_in_a_run(account):
    with UsedSessions():
        return values_of(account)


@pytest.mark.parametrize("in_other_thread", [False, True])
def test_the_next_run_reads_current_values(engine, caplog, in_other_thread):
    with Session(engine) as session, ThreadPoolExecutor(1) as pool:
        account = load_in_a_run(session)
        deposit_and_add_card(engine)

        if in_other_thread:
            values = pool.submit(values_in_a_run, account).result()
        else:
            values = values_in_a_run(account)

    assert values == (150, [1, 9])
    assert caplog.text == ""


def test_a_session_without_expiry_keeps_its_values(engine):
    with Session(engine, expire_on_commit=False) as session:
        account = load_in_a_run(session)
        deposit_and_add_card(engine)

        assert values_in_a_run(account) == (100, [1])


@pytest.mark.parametrize("end", ["close", "expunge_all", "collect"])
def test_a_detached_object_has_its_last_values(engine, end):
    session = Session(engine)
    account = load_in_a_run(session)
    deposit_and_add_card(engine)
    values_in_a_run(account)
    with UsedSessions():
        session.get(Account, 2)

    if end == "collect":
        del session
        gc.collect()
    else:
        getattr(session, end)()

    assert values_of(account) == (150, [1, 9])


def test_a_dump_that_is_written_back_keeps_newer_values(engine):
    with Session(engine) as session:
        with UsedSessions():
            row = session.get(Balance, 1)
        deposit_and_add_card(engine)
        with UsedSessions():
            row.sqlmodel_update(row.model_dump())
            session.commit()

        assert row.balance == 150


USES = {
    "attribute": lambda _session, row: row.balance,
    "get": lambda session, _row: session.get(Balance, 1),
    "query": lambda session, _row: session.scalars(select(Balance)).all(),
    "refresh": lambda session, row: session.refresh(row),
}


@pytest.mark.parametrize("use", USES)
def test_a_dump_has_current_values_once_the_row_is_used(engine, use):
    with Session(engine) as session:
        with UsedSessions():
            row = session.get(Balance, 1)
        deposit_and_add_card(engine)
        with UsedSessions():
            USES[use](session, row)

            assert row.model_dump() == {"id": 1, "balance": 150}


@pytest.mark.parametrize("model", [Account, Balance])
@pytest.mark.parametrize(("change", "expected"), [("add", 151), ("reset", 100), ("bulk", 151)])
def test_a_former_value_does_not_affect_a_write(engine, model, change, expected):
    with Session(engine) as session:
        with UsedSessions():
            row = session.get(model, 1)
        deposit_and_add_card(engine)
        with UsedSessions():
            if change == "bulk":
                session.execute(update(model).values(balance=model.balance + 1))
            else:
                row.balance = row.balance + 1 if change == "add" else 100
            in_session = row.balance
            session.commit()

        assert in_session == row.balance == expected


@pytest.mark.parametrize("model", [Account, Balance])
@pytest.mark.parametrize("copy_of", [copy.deepcopy, lambda row: pickle.loads(pickle.dumps(row))])  # noqa: S301
def test_a_merged_copy_does_not_write_former_values(engine, model, copy_of):
    with Session(engine) as session:
        with UsedSessions():
            row = session.get(model, 1)
        deposit_and_add_card(engine)

        with Session(engine) as other, other.begin():
            other.merge(copy_of(row))

        assert row.balance == 150


def test_values_from_before_a_commit_do_not_come_back(engine):
    with Session(engine) as session:
        account = load_in_a_run(session)
        with UsedSessions():
            account.balance += 1
            session.commit()

    with pytest.raises(DetachedInstanceError):
        values_of(account)


def test_concurrent_runs_read_a_shared_object_without_its_session(engine, caplog):
    barrier = threading.Barrier(8)

    def read(_):
        with UsedSessions():
            barrier.wait()
            values = values_of(account)
            barrier.wait()
        return values

    with Session(engine) as session, ThreadPoolExecutor(8) as pool:
        account = load_in_a_run(session)
        queries = []
        event.listen(engine, "before_cursor_execute", lambda *query: queries.append(query))

        assert list(pool.map(read, range(8))) == [(100, [1])] * 8
        assert queries == []
    assert "no longer expired" in caplog.text


async def test_an_async_session_loads_when_awaited_and_otherwise_has_its_values(engine):
    async_engine = create_async_engine(engine.url.set(drivername="sqlite+aiosqlite"))
    async with AsyncSession(async_engine) as session:
        async with UsedSessions():
            account = await session.get(Account, 1)
        deposit_and_add_card(engine)
        async with UsedSessions():
            await session.scalars(select(Account))
            in_next_run = values_of(account)

        assert in_next_run == values_of(account) == (150, [1, 9])
    await async_engine.dispose()


async def test_an_object_without_all_its_columns_is_readable_without_await(engine):
    async_engine = create_async_engine(engine.url.set(drivername="sqlite+aiosqlite"))
    async with AsyncSession(async_engine) as session:
        async with UsedSessions():
            card = await session.get(Card, 1, options=[load_only(Card.id)])

        assert card.id == 1
    await async_engine.dispose()


def test_objects_that_refer_to_each_other_are_freed(engine, monkeypatch):
    monkeypatch.setattr(expiry, "_MAX_WITH_RELATIONSHIPS", 8)
    with Session(engine) as session:
        with UsedSessions():
            accounts = session.scalars(select(Account)).all()
            assert all(account.cards[0].account is account for account in accounts)
        del accounts
        gc.collect()

        assert len(session.identity_map) == 0
