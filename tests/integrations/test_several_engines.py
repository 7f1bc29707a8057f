"""A session with several engines: our rows commit with the business writes, or nothing does."""

from types import SimpleNamespace

import pytest
import sqlalchemy as sa
from sqlalchemy.ext.asyncio import async_sessionmaker
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column, sessionmaker

from postroom import Message, Outbox, SyncOutbox
from postroom.errors import PutRefused
from postroom.inbox import Inbox
from postroom.integrations.sqlalchemy import SessionOutbox
from tests.support.postgresql import reused_sandbox
from tests.support.servers import needed, postgresql_servers

# SQLAlchemy warns of its own rollback when the second of two commits fails.
pytestmark = pytest.mark.filterwarnings("ignore:transaction already deassociated")
TRIES = 20
"""A session commits its connections in an arbitrary order."""


class Model(DeclarativeBase):
    pass


class Order(Model):
    __tablename__ = "orders"
    id: Mapped[int] = mapped_column(primary_key=True)
    parent: Mapped[int | None]


class Audit(Model):
    __tablename__ = "audit"
    id: Mapped[int] = mapped_column(primary_key=True)


@pytest.fixture(params=needed(postgresql_servers(), "PostgreSQL"))
def shop(request, tmp_path):
    with reused_sandbox(
        request.param.url,
        "create table orders "
        "(id int primary key, parent int references orders deferrable initially deferred)",
        "create table audit (id int primary key)",
    ) as place:
        engines = {
            "writer": place.engine("psycopg"),
            "reader": place.engine("psycopg2"),
            "elsewhere": sa.create_engine(f"sqlite:///{tmp_path}/other.db"),
        }
        Model.metadata.create_all(engines["elsewhere"])
        yield SimpleNamespace(place=place, **engines)
        for engine in engines.values():
            engine.dispose()


def counts(shop):
    """Return the committed orders, and the committed outbox and inbox rows."""
    return shop.place.query(
        "select (select count(*) from orders), "
        "(select count(*) from postroom_outbox) + (select count(*) from postroom_inbox)"
    )[0]


def event():
    return Message(type="placed", payload=b"{}")


@pytest.fixture(params=["put", "at commit", "inbox", "in a listener"])
def commit(request, shop):
    """Return what commits objects and one row of ours in a session."""
    store = shop.place.store

    def run(session, *objects):
        deferred = SessionOutbox(store)
        with deferred.bind(session), session.begin():
            session.scalar(sa.select(sa.func.count()).select_from(Audit))
            match request.param:
                case "put":
                    SyncOutbox(store).put(session, event())
                case "at commit":
                    deferred.put(session, event())
                case "inbox":
                    assert Inbox(store, "billing").first(session, event().id)
                case _:
                    put = SyncOutbox(store).put
                    sa.event.listen(session, "before_commit", lambda one: put(one, event()))
            session.add_all(objects)

    return run


def routing(writer, reader):
    class Routing(Session):
        def get_bind(self, mapper=None, clause=None):
            del mapper
            writes = self._flushing or isinstance(clause, sa.Update | sa.Delete)
            return writer if writes else reader

    return Routing


def test_a_read_write_router_commits_both_or_neither(shop, commit):
    sessions = routing(shop.writer, shop.reader)
    for _ in range(TRIES):
        with pytest.raises(sa.exc.IntegrityError):
            commit(sessions(), Order(id=1, parent=99))
    assert counts(shop) == (0, 0)

    commit(sessions(), Order(id=1))
    assert counts(shop) == (1, 1)


async def test_an_async_read_write_router_commits_both_or_neither(shop):
    writer, reader = shop.place.async_engine("asyncpg"), shop.place.async_engine("asyncpg")
    router = routing(writer.sync_engine, reader.sync_engine)

    async def place(order):
        async with async_sessionmaker(sync_session_class=router).begin() as session:
            await session.get(Audit, 1)
            session.add(order)
            await Outbox(shop.place.store).put(session, event())

    for _ in range(TRIES):
        with pytest.raises(sa.exc.IntegrityError):
            await place(Order(id=1, parent=99))
    await place(Order(id=1))
    await writer.dispose()
    await reader.dispose()
    assert counts(shop) == (1, 1)


@pytest.mark.parametrize("engine", ["reader", "elsewhere"])
def test_business_writes_on_another_connection_are_refused(shop, commit, engine):
    other = getattr(shop, engine)
    with pytest.raises(PutRefused, match="second connection"):
        commit(Session(shop.writer, binds={Order: other}), Order(id=1))
    assert counts(shop) == (0, 0)
    with Session(other) as session:
        assert session.get(Order, 1) is None


def test_writes_split_over_two_connections_to_one_database_are_refused(shop, commit):
    with pytest.raises(PutRefused, match="second connection"):
        commit(Session(shop.writer, binds={Audit: shop.reader}), Order(id=1), Audit(id=1))
    assert counts(shop) == (0, 0)


def test_another_url_of_the_same_database_is_refused(shop, commit):
    url = shop.writer.url
    alias = sa.create_engine(
        url._replace(host=None, port=None, query={"host": url.host, "port": str(url.port)}),
        connect_args={"options": shop.place.options},
        poolclass=sa.NullPool,
    )
    with pytest.raises(PutRefused, match="second connection"):
        commit(Session(shop.writer, binds={Audit: alias}), Order(id=1), Audit(id=1))
    assert counts(shop) == (0, 0)


def test_a_statement_with_its_own_bind_is_refused(shop):
    with Session(shop.writer) as session:
        session.begin()
        SyncOutbox(shop.place.store).put(session, event())
        session.execute(
            sa.text("insert into orders values (1)"), bind_arguments={"bind": shop.reader}
        )
        with pytest.raises(PutRefused, match="second connection"):
            session.commit()
    assert counts(shop) == (0, 0)


@pytest.mark.parametrize("key_share", [False, True])
def test_a_row_lock_is_no_business_write(shop, key_share):
    with Session(shop.writer, binds={Order: shop.elsewhere}) as session:
        session.begin()
        assert Inbox(shop.place.store, "billing").first(session, event().id)
        session.execute(sa.select(Audit).with_for_update(key_share=key_share))
        session.add(Order(id=1))
        with pytest.raises(PutRefused, match="second connection"):
            session.commit()
    assert counts(shop) == (0, 0)


@pytest.mark.parametrize("sql", ["select record_audit()", "truncate audit"])
def test_a_business_write_is_recognized_whatever_its_sql(shop, sql):
    with shop.writer.begin() as connection:
        connection.exec_driver_sql(
            "create function record_audit() returns void language sql "
            "as 'insert into audit values (1)'"
        )
    with Session(shop.writer, binds={Order: shop.elsewhere}) as session, session.begin():
        assert Inbox(shop.place.store, "billing").first(session, event().id)
        session.execute(sa.text(sql))
        session.add(Order(id=1))
    assert counts(shop) == (0, 1)


def test_additional_writes_to_another_database_only_warn(shop, commit, caplog):
    commit(Session(shop.writer, binds={Audit: shop.elsewhere}), Order(id=1), Audit(id=1))
    assert counts(shop) == (1, 1)
    assert "other.db; writes there commit separately" in caplog.text


def test_bind_arguments_name_the_business_data(shop):
    outbox = SessionOutbox(shop.place.store, bind_arguments={"mapper": Order})
    sessions = outbox.bind(sessionmaker(binds={Order: shop.writer, Audit: shop.reader}))
    with sessions.begin() as session:
        session.add_all([Order(id=1), Audit(id=1)])
        outbox.put(session, event())
    assert counts(shop) == (1, 1)


def test_a_router_that_needs_a_mapper_is_refused_with_the_fix(shop, commit):
    class ByModel(Session):
        def get_bind(self, mapper=None, **_):
            return shop.writer if sa.inspect(mapper).class_ is Order else shop.reader

    with pytest.raises(PutRefused, match="when `mapper` is None"):
        commit(ByModel(), Order(id=1))
    assert counts(shop) == (0, 0)
