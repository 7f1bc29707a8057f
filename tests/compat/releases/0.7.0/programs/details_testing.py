"""Edge cases of the testing tools: what each check reports, and what it lets pass.

docs/reference/testing.md: "A PUT or DELETE to the same URL passes, and so does a request with the
same idempotency key: a header with `idempoten` in its name, `webhook-id` or `PayPal-Request-Id`."
docs/reference/testing.md: "An update, upsert or delete passes if it increments nothing and has the
same values, apart from times."
docs/reference/testing.md: "A handler's transaction, with any database client | Handlers with
`transaction=False`"
docs/reference/testing.md: "Asyncio tasks that start inside the transaction | Other tasks and
threads"
docs/reference/testing.md: "A handler's decorator returns the function unchanged"
docs/guides/testing.md: "`RETURNED` means that this database is down or lacks Postroom's tables"
docs/guides/testing.md: "Delayed calls still wait for `drain(scheduled=True)`."
docs/guides/testing.md: "deletes only its own test's messages."
docs/guides/testing.md: "If your tests have their own engine, as with FastAPI's
`dependency_overrides`, pass it to `app_fixture` or `Harness` as `engine=`."

Expected output:

    check_handler, POST: AssertionError
    check_handler, PATCH: AssertionError
    check_handler, DELETE: nothing
    check_handler, HEAD and OPTIONS: nothing
    check_handler, PUT to a new URL: AssertionError
    check_handler, a new key: AssertionError
    check_handler, X-Idempotence: nothing
    check_handler, webhook-id: nothing
    check_handler, PayPal-Request-Id: nothing
    check_handler, an insert: AssertionError
    check_handler, an update: nothing
    check_handler, an update with a time: nothing
    check_handler, an update with new values: AssertionError
    check_handler, an increment: AssertionError
    check_handler, a delete: nothing
    a write in its transaction: nothing
    with inbox=False: AssertionError
    dual writes of charging: AssertionError
    dual writes of calling: nothing
    a write after the call: AssertionError
    a call of another thread: nothing
    a transaction that began earlier: nothing
    two consumers and a task: 3 ['confirm 1', 'ship 1'] [OrderPlaced(order_id='1')]
    rows of others stay: ['earlier']
    eager, after a savepoint: [], after commits: ['ship 2', 'ship 3'] 0 1 ['ship delayed']
    engine=: 3 ['confirm 4', 'ship 4'] ['4']
    joined: [OrderPlaced(order_id='5')] 3 ['confirm 5', 'ship 5']
    bills: ['1']
    a direct call: ['1', '6']
    without tables: returned []
    drain_async: 1 ['pack 8 with AsyncSession']
    eager: ['pack 9 with AsyncSession']
"""

import asyncio
import threading
from dataclasses import dataclass
from datetime import UTC, datetime
from uuid import uuid4

import httpx
from shell import raised, sql
from sqlalchemy import create_engine, text
from sqlalchemy.ext.asyncio import create_async_engine
from sqlalchemy.orm import Session, sessionmaker

from postroom import Context, Postroom, SyncOutbox, message
from postroom.codecs import encode
from postroom.connections.sqlalchemy import begin_immediately
from postroom.testing.delivering import deliver
from postroom.testing.dual_writes import DualWriteDetector
from postroom.testing.harness import Harness

URL = "https://pay.example.com/charges"
client = httpx.Client(transport=httpx.MockTransport(lambda _request: httpx.Response(200)))
engine, statistics = create_engine("sqlite:///shop.db"), create_engine("sqlite:///statistics.db")
begin_immediately(engine)
Sessions = sessionmaker(engine)
app = Postroom.from_engine(Sessions, broker="memory:")
billing, charging, calling = (app.consumer(name) for name in ["billing", "charging", "calling"])
mail = app.consumer("mail")
seen = []


@message("order-placed", key="order_id")
@dataclass
class OrderPlaced:
    order_id: str


@message("effect")
@dataclass
class Effect:
    name: str


@billing.on(OrderPlaced)
def bill(order, context):
    context.connection.execute(text("insert into bills values (:id)"), {"id": order.order_id})
    ship.defer(context, order.order_id)


@mail.on(OrderPlaced)
def confirm(order):
    seen.append(f"confirm {order.order_id}")


@app.task
def ship(order_id: str):
    seen.append(f"ship {order_id}")


def count(statement, **values):
    with statistics.begin() as connection:
        connection.execute(text(statement), values)


EFFECTS = {
    "POST": lambda: client.post(URL),
    "PATCH": lambda: client.patch(URL),
    "DELETE": lambda: client.delete(URL),
    "HEAD and OPTIONS": lambda: (client.head(URL), client.options(URL)),
    "PUT to a new URL": lambda: client.put(f"{URL}/{uuid4()}"),
    "a new key": lambda: client.post(URL, headers={"Idempotency-Key": str(uuid4())}),
    "X-Idempotence": lambda: client.post(URL, headers={"X-Idempotence": "1"}),
    "webhook-id": lambda: client.post(URL, headers={"webhook-id": "1"}),
    "PayPal-Request-Id": lambda: client.post(URL, headers={"PayPal-Request-Id": "1"}),
    "an insert": lambda: count("insert into totals values (1)"),
    "an update": lambda: count("update totals set cents = :cents", cents=1),
    "an update with a time": lambda: count("update totals set cents = :at", at=datetime.now(UTC)),
    "an update with new values": lambda: count("update totals set cents = :new", new=uuid4().hex),
    "an increment": lambda: count("update totals set cents = cents + 1"),
    "a delete": lambda: count("delete from totals"),
}


@charging.on(Effect)
@calling.on(Effect, transaction=False)
def cause(effect):
    EFFECTS[effect.name]()


def taken():
    values = sorted(seen)
    seen.clear()
    return values


def place(order_id, sessions=Sessions):
    with sessions.begin() as session:
        app.put(session, OrderPlaced(order_id))


def checks():
    with Harness(app) as outbox:
        for name in EFFECTS:
            print(f"check_handler, {name}:", raised(outbox.check_handler, charging, Effect(name)))
        print(
            "a write in its transaction:", raised(outbox.check_handler, billing, OrderPlaced("0"))
        )
        unrecorded = app.consumer("unrecorded")
        unrecorded.on(Effect, inbox=False)(
            lambda _effect, context: context.connection.execute(
                text("insert into bills values (0)")
            )
        )
        print("with inbox=False:", raised(outbox.check_handler, unrecorded, Effect("DELETE")))

        def detect(function, *arguments):
            with DualWriteDetector():
                function(*arguments)

        for consumer in [charging, calling]:
            result = raised(detect, lambda one: asyncio.run(deliver(one, Effect("POST"))), consumer)
            print(f"dual writes of {consumer.name}:", result)

    def send_then_write(send):
        with Sessions.begin() as session:
            session.execute(text("select 1"))
            send()
            session.execute(text("delete from bills"))

    def in_thread():
        thread = threading.Thread(target=EFFECTS["POST"])
        thread.start()
        thread.join()

    print("a write after the call:", raised(detect, send_then_write, EFFECTS["POST"]))
    print("a call of another thread:", raised(detect, send_then_write, in_thread))
    with Sessions.begin() as session:
        session.execute(text("delete from bills"))
        print("a transaction that began earlier:", raised(detect, EFFECTS["POST"]))


def harnesses():
    place("earlier")
    with Harness(app) as outbox:
        with Sessions() as session:
            app.put(session, OrderPlaced("1"))
            session.flush()
            outbox.assert_nothing_put()
            session.commit()
        print("two consumers and a task:", outbox.drain(), taken(), outbox.of(OrderPlaced))
    print("rows of others stay:", sql("shop.db", "select key from postroom_outbox"))

    with Harness(app, eager=True) as outbox:
        with Sessions() as session:
            with session.begin_nested():
                ship.defer(session, "2")
            ship.using(delay="1h").defer(session, "delayed")
            print("eager, after a savepoint:", taken(), end=", ")
            session.commit()
        with engine.begin() as connection:
            ship.defer(connection, "3")
        print("after commits:", taken(), outbox.drain(), outbox.drain(scheduled=True), taken())

    own_engine = create_engine("sqlite:///test.db")
    sql("test.db", "create table bills (id)")
    with Harness(app, engine=own_engine) as outbox:
        place("4", sessionmaker(own_engine))
        print("engine=:", outbox.drain(), taken(), sql("test.db", "select id from bills"))

    with Harness(app) as outbox, engine.connect() as connection:
        transaction = connection.begin()
        with outbox.joined(connection):
            place("5")
            with Sessions() as session:
                app.put(session, OrderPlaced("rolled back"))
                session.rollback()
            print("joined:", outbox.events, outbox.drain(), taken())
        transaction.rollback()
    print("bills:", sql("shop.db", "select id from bills"))


def single_steps():
    with Session(engine) as session, session.begin():
        order = OrderPlaced("6")
        context = Context(
            consumer="billing",
            message=encode(order),
            attempt=1,
            connection=session,
            outbox=SyncOutbox(app.store),
        )
        bill(order, context)
    print("a direct call:", sql("shop.db", "select id from bills"))
    empty = Postroom.from_url("sqlite:///empty.db", broker="memory:").consumer("mail")
    empty.on(OrderPlaced)(confirm)
    print("without tables:", *asyncio.run(deliver(empty, OrderPlaced("7"))), taken())


async def on_an_async_engine():
    async_engine = create_async_engine("sqlite+aiosqlite:///async.db")
    begin_immediately(async_engine)
    shop = Postroom.from_engine(async_engine, broker="memory:")

    @shop.task
    async def pack(context, order_id: str):
        seen.append(f"pack {order_id} with {type(context.connection).__name__}")

    with Harness(shop) as outbox:
        async with async_engine.connect() as connection:
            await connection.begin()
            with outbox.joined(connection):
                async with shop.begin() as session:
                    pack.defer(session, "8")
                print("drain_async:", await outbox.drain_async(), taken())
    with Harness(shop, eager=True):
        async with shop.begin() as session:
            pack.defer(session, "9")
        print("eager:", taken())
    await async_engine.dispose()


sql("shop.db", "create table bills (id)")
sql("statistics.db", "create table totals (cents)")
for part in [checks, harnesses, single_steps]:
    part()
asyncio.run(on_an_async_engine())
