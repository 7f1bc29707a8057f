"""What a producer's transaction commits: nested savepoints, collected events and several engines.

docs/guides/sqlalchemy.md: "Rolling back a savepoint discards the messages that were put inside it."
docs/guides/sqlalchemy.md: "A rollback, a close or a failed commit discards the session's messages."
docs/guides/sqlalchemy.md: "Each event is put once, in the transaction that commits the change."
docs/reference/clients.md: "at once, after what `app.put` has buffered, which keeps the order of the
calls"
docs/reference/clients.md: "A rollback discards a persistent object's events, but a new object keeps
its events until you add it to a session again."
docs/reference/clients.md: "The events of a deleted object are put, but not those of an expunged
object."
docs/reference/clients.md: "writes on a second connection to the same database, or only to another
database | the commit raises `PutRefused`, and nothing is committed"
docs/guides/connections.md: "In these cases `put` writes nothing, and raises `NoTransaction`"
docs/reference/errors.md: "The outbox refused the message and wrote nothing, so your transaction can
continue."
docs/reference/unique-and-sensitive.md: "In those two cases the claim is taken at the commit, so the
put returns a message that may not be written."
docs/guides/own-loop.md: "Deduplication is per consumer name"

Expected output:

    by a session, by its connection, collected:
      a ( b ( c ) d ! e: ae ae ae
      a ( b ( c ! d ) e: abde abde abde
      a ( ( b ) ! c: ac ac ac
      ( ( ( a ) b ) c ! d: d d d
      ( a ( b ( c ) ! d ) e: ade ade ade
      ( a ) ( b ! ( c ): ac ac ac
      ( a ( b ) ( c ! ) d: abd abd abd
      ( a ) rollback b: b b b
      ( a ) close b: b b b
      a commit b rollback c: ac ac ac
      a ( flush ! b: ab ab ab
      a ( b: ab ab ab
    a claim rolls back with its savepoint: ab
    rows after a flush and after a put on the connection: [0, 2] abc
    buffered puts, moved and cancelled: 2 1 1 b
    a session on a connection: a
    inserts: order outbox ab
    after a failed commit and a refused put: InvalidMessage b
    a scoped session, and two open sessions: ac
    a subclass, with its generated key: ['gift 1001']
    a loaded object that nothing refers to: ['unchanged']
    after a rollback: ['new']
    one object around a failed savepoint: ['before', 'after']
    deleted, expunged and merged: ['deleted'] ('merged',)
    an invalid event: InvalidMessage []
    the connection commits without its session: PutRefused []
    writes to only another database: PutRefused [] []
    writes to both: nothing a [1]
    AUTOCOMMIT: NoTransaction
    a savepoint without a BEGIN: NoTransaction
    no transaction, or closed: NoTransaction NoTransaction NoTransaction []
    outages: True False, conflicts: True True True False
    once: True True False True True
    invalid ids: True True True
    apply: LookupError nothing nothing a
    once without a transaction: NoTransaction
    by an AsyncSession: ae abde ac d ade ac abd b b ac ab ab
    unique puts with and without await: [1, 0, 1, 1] cd
    the connection commits before its AsyncSession: PutRefused
    once_async on aiosqlite: b
"""

import asyncio
import gc
import sqlite3
from contextlib import closing, suppress
from datetime import UTC, datetime, timedelta

from psycopg.errors import DeadlockDetected, LockNotAvailable, QueryCanceled, SerializationFailure
from shell import raised, sql
from sqlalchemy import create_engine, event, text
from sqlalchemy.exc import IntegrityError
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import (
    DeclarativeBase,
    Mapped,
    Session,
    mapped_column,
    scoped_session,
    sessionmaker,
)

from postroom import Inbox, Message, Postroom
from postroom.connections import aiosqlite_transactions, conflict, outage, sqlite3_transactions
from postroom.connections.sqlalchemy import begin_immediately
from postroom.integrations.sqlalchemy import SessionOutbox

engine = create_engine("sqlite:///shop.db")
begin_immediately(engine)
Sessions = sessionmaker(engine)
app = Postroom.from_engine(Sessions, broker="memory:")
TOMORROW = datetime.now(UTC) + timedelta(days=1)

# A letter is a put. `(` begins a savepoint, `)` releases it, and `!` rolls it back.
SCRIPTS = [
    "a ( b ( c ) d ! e",
    "a ( b ( c ! d ) e",
    "a ( ( b ) ! c",
    "( ( ( a ) b ) c ! d",
    "( a ( b ( c ) ! d ) e",
    "( a ) ( b ! ( c )",
    "( a ( b ) ( c ! ) d",
    "( a ) rollback b",
    "( a ) close b",
    "a commit b rollback c",
    "a ( flush ! b",
    "a ( b",
]


class Model(DeclarativeBase):
    pass


class Order(Model):
    __tablename__ = "orders"
    id: Mapped[int] = mapped_column(primary_key=True)
    state: Mapped[str] = mapped_column(default="new")
    recorded = ()

    def record(self, name):
        self.recorded += (name,)
        return self

    def pull(self):
        names, self.recorded = self.recorded, ()
        return [note(name.format(order=self)) if name else object() for name in names]


class GiftOrder(Order):
    pass


class Visit(Model):
    __tablename__ = "visits"
    id: Mapped[int] = mapped_column(primary_key=True)


def note(key):
    return Message(type="note", key=key, payload=b"{}")


def committed():
    """Return the keys of the committed puts, and delete them."""
    keys = sql("shop.db", "select key from postroom_outbox order by seq")
    sql("shop.db", "delete from postroom_outbox")
    return "".join(keys) if all(len(key) == 1 for key in keys) and keys else keys


def written(session):
    return session.scalar(text("select count(*) from postroom_outbox"))


def play(session, script, put):
    savepoints = []
    for step in script.split():
        match step:
            case "(":
                savepoints.append(session.begin_nested())
            case ")":
                savepoints.pop().commit()
            case "!":
                savepoints.pop().rollback()
            case "commit" | "rollback" | "close" | "flush":
                getattr(session, step)()
            case _:
                put(session, step)
    session.commit()


def collecting_sessions():
    outbox = SessionOutbox(app.store, routes=app.routes)
    outbox.collect(Order, Order.pull)
    return outbox.bind(sessionmaker(engine))


def savepoints():
    collecting = collecting_sessions()
    ways = [
        (Sessions, lambda session, key: app.put(session, note(key))),
        (Sessions, lambda session, key: app.put(session.connection(), note(key))),
        (collecting, lambda session, key: session.add(Order().record(key))),
    ]
    print("by a session, by its connection, collected:")
    for script in SCRIPTS:
        results = []
        for sessions, put in ways:
            with sessions() as session:
                play(session, script, put)
            results.append(committed())
        print(f"  {script}:", *results)
    with Sessions() as session:
        play(session, "( ( a ) ! a a b", lambda one, key: app.put(one, note(key), unique=key))
    print("a claim rolls back with its savepoint:", committed())


def moments():
    with Sessions.begin() as session:
        app.put(session, note("a"))
        session.flush()
        counts = [written(session)]
        app.put(session.connection(), note("b"))
        counts.append(written(session))
        app.put(session, note("c"))
    print("rows after a flush and after a put on the connection:", counts, committed())
    with Sessions.begin() as session:
        (later,) = app.put(session, {}, type="note", key="a", deliver_at=TOMORROW)
        (kept,) = app.put(session, {}, type="note", key="b", deliver_at=TOMORROW)
        moved = app.move(session, later.id, kept.id, deliver_at=TOMORROW + timedelta(days=1))
        print("buffered puts, moved and cancelled:", moved, app.cancel(session, later.id), end=" ")
    with Sessions() as session:
        session.begin()
        print(app.cancel(session, kept.id), end=" ")
        session.rollback()
    print(committed())
    with engine.begin() as connection:
        app.put(Session(connection), note("a"))
    print("a session on a connection:", committed())


def commits():
    statements = []

    def record(_connection, _cursor, statement, *_):
        if statement.lower().lstrip().startswith("insert"):
            statements.append("outbox" if "postroom_outbox" in statement else "order")

    event.listen(engine, "before_cursor_execute", record)
    with Sessions.begin() as session:
        app.put(session, note("a"), note("b"))
        session.add(Order(id=1000))
    event.remove(engine, "before_cursor_execute", record)
    print("inserts:", *statements, committed())
    with Sessions() as session:
        app.put(session, note("a"))
        session.add(Order(id=1000))
        with suppress(IntegrityError):
            session.commit()
        session.rollback()
        app.put(session, note("b"))
        refusal = raised(app.put, session, {}, float("nan"), type="note", key="c")
        session.commit()
    print("after a failed commit and a refused put:", refusal, committed())
    scoped = scoped_session(Sessions)
    app.put(scoped, note("a"))
    scoped.commit()
    scoped.remove()
    with Sessions() as first, Sessions() as second:
        app.put(first, note("b"))
        app.put(second, note("c"))
        second.commit()
        first.rollback()
    print("a scoped session, and two open sessions:", committed())


def collected():
    sessions = collecting_sessions()
    with sessions.begin() as session:
        session.add(GiftOrder().record("gift {order.id}"))
        session.flush()
        gc.collect()
    print("a subclass, with its generated key:", committed())
    with sessions() as session:
        session.get(Order, 1000).record("unchanged")
        gc.collect()
        session.commit()
        session.commit()
        print("a loaded object that nothing refers to:", committed())
        loaded, new = session.get(Order, 1000).record("loaded"), Order().record("new")
        session.add(new)
        session.flush()
        session.rollback()
        session.add_all([loaded, new])
        session.commit()
        print("after a rollback:", committed())
        session.refresh(loaded)
        loaded.record("before")
        with suppress(LookupError), session.begin_nested():
            loaded.record("inside")
            raise LookupError
        loaded.record("after")
        session.commit()
        print("one object around a failed savepoint:", committed())
        session.refresh(loaded)
        session.refresh(new)
        session.delete(new.record("deleted"))
        session.expunge(loaded.record("expunged"))
        source = Order(id=2000).record("merged")
        session.merge(source)
        session.commit()
        print("deleted, expunged and merged:", committed(), source.recorded)
        session.add(Order(id=3000).record(""))
        print("an invalid event:", raised(session.commit), end=" ")
    print(sql("shop.db", "select id from orders where id = 3000"))
    with engine.connect() as connection:
        connection.begin()
        session = sessions(bind=connection)
        session.add(Order().record("joined"))
        session.flush()
        print("the connection commits without its session:", raised(connection.commit), end=" ")
        session.close()
    print(committed())


def engines():
    statistics = create_engine("sqlite:///statistics.db")
    Model.metadata.create_all(statistics)
    sessions = sessionmaker(create_engine("sqlite:///shop.db"), binds={Visit: statistics})
    for title, rows in {"only another database": [Visit()], "both": [Visit(), Order()]}.items():
        with sessions() as session:
            session.add_all(rows)
            app.put(session, note("a"))
            result = raised(session.commit)
            session.rollback()
        print(
            f"writes to {title}:",
            result,
            committed(),
            sql("statistics.db", "select id from visits"),
        )
    with Session(create_engine("sqlite:///shop.db", isolation_level="AUTOCOMMIT")) as session:
        print("AUTOCOMMIT:", raised(play, session, "a", lambda one, key: app.put(one, note(key))))
    with Session(create_engine("sqlite:///shop.db")) as session:
        result = raised(
            play, session, "( a )", lambda one, key: app.put(one.connection(), note(key))
        )
        print("a savepoint without a BEGIN:", result)
    with engine.connect() as connection, closing(sqlite3.connect("shop.db")) as plain:
        refusals = [raised(app.put, one, note("a")) for one in (connection, plain)]
    print("no transaction, or closed:", *refusals, raised(app.put, plain, note("a")), committed())
    with closing(sqlite3.connect("shop.db", timeout=0)) as blocked, engine.begin():
        try:
            blocked.execute("begin immediate")
        except sqlite3.OperationalError as error:
            print("outages:", bool(outage(error)), bool(outage(KeyError())), end=", ")
    failures = [SerializationFailure(), DeadlockDetected(), LockNotAvailable(), QueryCanceled()]
    print("conflicts:", *(bool(conflict(failure)) for failure in failures))


def own_loop():
    shipping, mail = Inbox(app.store, "shipping"), Inbox(app.store, "mail")
    begin = sqlite3_transactions("shop.db")

    def is_first(inbox, message_id):
        with begin() as connection, inbox.once(connection, message_id) as first:
            return first

    deliveries = [(shipping, "m1"), (mail, "m1"), (shipping, "m1"), (shipping, "M1"), (mail, "m1 ")]
    print("once:", *(is_first(*delivery) for delivery in deliveries))
    print("invalid ids:", *(raised(is_first, mail, one) != "nothing" for one in ["", 7, None]))

    def ship(connection):
        app.put(connection, note("a"))

    def fail(connection):
        app.put(connection, note("b"))
        raise LookupError

    results = [raised(shipping.apply, begin, "m2", function) for function in [fail, ship, ship]]
    print("apply:", *results, committed())
    begin.close()
    with engine.connect() as connection:
        print(
            "once without a transaction:", raised(lambda: mail.once(connection, "m3").__enter__())
        )


async def async_clients():
    async_engine = create_async_engine("sqlite+aiosqlite:///shop.db")
    begin_immediately(async_engine)
    shop = Postroom.from_engine(async_engine, broker="memory:")
    results = []
    for script in SCRIPTS:
        async with AsyncSession(async_engine) as session:
            await session.run_sync(
                play, script, lambda _, key, one=session: shop.put(one, note(key))
            )
        results.append(committed())
    print("by an AsyncSession:", *results)
    async with shop.begin() as session:
        counts = [len(await shop.put(session, note("c"), unique="c")) for _ in range(2)]
        counts += [len(shop.put(session, note("d"), unique="d")) for _ in range(2)]
    print("unique puts with and without await:", counts, committed())
    async with async_engine.connect() as connection:
        await connection.begin()
        session = AsyncSession(connection)
        shop.put(session, note("a"))
        (error,) = await asyncio.gather(connection.commit(), return_exceptions=True)
        print("the connection commits before its AsyncSession:", type(error).__name__)
        await session.close()
    inbox, begin = Inbox(shop.store, "async"), aiosqlite_transactions("shop.db")
    for key, fails in [("a", True), ("b", False), ("c", False)]:
        with suppress(LookupError):
            async with begin() as connection, inbox.once_async(connection, "m1") as first:
                if first:
                    await shop.put(connection, note(key))
                if fails:
                    raise LookupError
    print("once_async on aiosqlite:", committed())
    await async_engine.dispose()


async def migrate():
    async with app:
        await app.store.migrate()


Model.metadata.create_all(engine)
asyncio.run(migrate())
for part in [savepoints, moments, commits, collected, engines, own_loop]:
    part()
asyncio.run(async_clients())
