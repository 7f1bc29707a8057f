"""Running workers at the edges: replays in a key's order, broker mode, paused and changed ticks.

docs/explain/ordering.md: "To unblock a parked key, `postroom dead replay` retries the message in
its position, `dead discard` deletes it"
docs/explain/ordering.md: "for a dead letter under `continue`, whose replay goes to the end of the
order"
docs/guides/evolving-messages.md: "The broker redelivers it until it has used up `max_attempts` and
becomes a dead letter."
docs/guides/consumers.md: "In `broker` mode, a consumer still handles the messages that are stored
in its inbox"
docs/guides/consumers.md: "A hand-written `begin` could hide a failed commit, so the consumer
confirms each commit with a query before it acknowledges."
docs/guides/own-loop.md: "opens the transaction itself, and retries deadlocks and serialization
failures"
docs/reference/tasks.md: "A pause skips a tick that was already due but has not started."
docs/reference/tasks.md: "`trigger` is refused while a tick is due but no worker has put it yet"
docs/reference/tasks.md: "A tick that you replay always runs."
docs/reference/tasks.md: "the first new process begins with any ticks that are still due under the
old schedule."
docs/reference/unique-and-sensitive.md: "once every group of its topic has acknowledged or
dead-lettered it."

Expected output:

    continue, replay: m2 m3 m1
    park, replay: m1 m2 m3
    park, discard: m2 m3
    broker mode: dead#1 retried#1 retried#2 retried#3 stored []
    a lost commit counts as done, {}: False
    a lost commit counts as done, {'confirm_commits': False}: True
    runs of apply, and its puts: 2 1
    mail gets: secret ordinary
    audit gets: secret ordinary
    late gets: ordinary
    a tick that is replayed at 13:30: ['13:00']
    a trigger while a tick is due: refused
    paused at 14:00: []
    resumed: ['15:00']
    0 * * * *: []
    20 * * * *: ['13:00', '13:20', '14:20']
"""

import asyncio
import sqlite3
from contextlib import asynccontextmanager, closing, contextmanager
from datetime import UTC, datetime, timedelta

from psycopg.errors import DeadlockDetected
from shell import DEADLINE, drain, eventually, sql

from postroom import Backoff, Inbox, Message, Postroom, Query, RetryPolicy, Route, Settings, State
from postroom.connections import sqlite3_transactions
from postroom.errors import OperationError
from postroom.operations import Operations, Selection
from postroom.stores.sqlite import SqliteStore
from postroom.testing.clock import ManualClock
from postroom.testing.delivering import deliver

LOCAL = Route(name="local", types=["order"], consumers=["billing"])
seen, failing = [], set()


def taken():
    values = seen.copy()
    seen.clear()
    return values


def bill(order):
    if order.id in failing:
        raise KeyError(order.id)
    seen.append(order.id)


@asynccontextmanager
async def application(name, broker="memory:"):
    app = Postroom.from_url(
        f"sqlite:///{name}.db", broker=broker, routes=[LOCAL, Route()], observers=[]
    )
    async with app:
        await app.store.migrate()
        yield app


def put(app, *names, kind="order", **options):
    with app.begin() as session:
        for name in names:
            app.put(session, {}, type=kind, id=name, key="42", **options)


async def replays():
    for on_dead, action in [("continue", "replay"), ("park", "replay"), ("park", "discard")]:
        async with application(f"{on_dead}-{action}") as app:
            options = {"on_dead": on_dead, "errors": {KeyError: "dead"}, "poll": "20ms"}
            billing = app.consumer("billing", broker=None, **options)
            billing.on("order")(bill)
            failing.add("m1")
            put(app, "m1")
            await drain(app)
            failing.clear()
            put(app, "m2", "m3")
            change = getattr(Operations(app), f"{action}_dead")(Selection(ids=["m1"]))
            await change.apply(actor="ada")
            async with app.running_consumer(billing):
                await eventually(lambda count=2 + (action == "replay"): len(seen) >= count)
            print(f"{on_dead}, {action}:", *taken())


async def broker_mode():
    async with application("broker-mode") as app:
        retry = RetryPolicy(max_attempts=3, backoff=Backoff(initial="1ms"))
        billing = app.consumer("billing", mode="broker", retry=retry, errors={IndexError: "dead"})
        billing.on("order")(bill)

        @billing.on("paid")
        def pay(payment, context):
            seen.append(f"{payment.id}#{context.attempt}")
            raise KeyError if payment.id == "retried" else IndexError

        async def has_dead_letters():
            return len(await app.broker.dead_letters("billing")) == 3 and "stored" in seen

        put(app, "stored")
        kinds = {"retried": "paid", "dead": "paid", "unknown": "refunded"}
        messages = [
            Message(id=name, type=kind, topic="paid", payload=b"{}") for name, kind in kinds.items()
        ]
        async with app.running_consumer(billing):
            await app.broker.publish(messages, timeout=timedelta(seconds=DEADLINE))
            await eventually(has_dead_letters)
        print("broker mode:", *sorted(taken()), await app.store.find(Query(), limit=1))


async def own_transactions():
    @contextmanager
    def begin():
        """Lose the commit of a handler that has written, without an error."""
        with closing(sqlite3.connect("begin.db", DEADLINE, check_same_thread=False)) as connection:
            connection.execute("begin immediate")
            yield connection
            if not connection.execute("select 1 from bills").fetchall():
                connection.commit()

    sql("begin.db", "create table bills (id)")
    async with application("begin") as app:
        for confirms in [None, False]:
            options = {} if confirms is None else {"confirm_commits": confirms}
            consumer = app.consumer(f"confirms-{confirms}".lower(), begin=begin, **options)
            consumer.on("paid")(
                lambda _paid, context: context.connection.execute("insert into bills values (1)")
            )
            (result,) = await deliver(consumer, Message(type="paid", payload=b"{}"))
            print(f"a lost commit counts as done, {options}:", result == "done")

        def deadlock_once(session):
            seen.append(len(app.put(session, {}, type="shipped")))
            if len(seen) < 2:
                raise DeadlockDetected

        Inbox(app.store, "shipping").apply(app.begin, "m1", deadlock_once)
        shipped = await app.store.find(Query(type="shipped"), limit=9)
        print("runs of apply, and its puts:", len(taken()), len(shipped))


async def secrets_in_the_broker():
    async with application("secrets", "sqlite:///broker.db") as app:
        mail, audit = app.consumer("mail"), app.consumer("audit")
        for consumer in [mail, audit]:
            consumer.on("reset")(bill)
        await drain(app)
        put(app, "secret", kind="reset", headers={"postroom-sensitive": "true"})
        put(app, "ordinary", kind="reset")
        late = app.consumer("late")
        late.on("reset")(bill)
        for consumer in [mail, audit, late]:
            async with app.running_relay(), app.running_consumer(consumer):
                await eventually(lambda: "ordinary" in seen)
            print(f"{consumer.name} gets:", *taken())


class Worker:
    """A process with one periodic task; the store has a manual clock."""

    def __init__(self, name, clock, schedule, **options):
        self.clock, store = clock, SqliteStore(f"{name}.db", clock=clock)
        self.app = Postroom(Settings(broker="memory:"), store=store, observers=[])
        begin = sqlite3_transactions(f"{name}.db")
        self.tasks = self.app.consumer("tasks", begin=begin, broker=None, poll="20ms", clock=clock)

        @self.app.periodic(schedule, errors={KeyError: "dead"}, **options)
        def report(at: datetime):
            if failing:
                raise KeyError
            seen.append(f"{at:%H:%M}")

    async def is_idle(self):
        now, store = self.clock.now(), self.app.store
        is_put = [not one.next_tick or one.next_tick > now for one in await store.schedules()]
        entries = await store.find(Query(), limit=99)
        return is_put == [True] and all(entry.state is State.DEAD for entry in entries)

    async def run_after(self, minutes):
        self.clock.advance(timedelta(minutes=minutes))
        async with self.app.running_consumer(self.tasks):
            await eventually(self.is_idle)
        return taken()


async def ticks():
    clock = ManualClock(datetime(2030, 1, 7, 12, 30, tzinfo=UTC))
    worker = Worker("ticks", clock, "1h", missed="skip")
    async with worker.app as app:
        await app.store.migrate()
        operations = Operations(app)
        await worker.run_after(0)
        failing.add("report")
        await worker.run_after(30)
        failing.clear()
        clock.advance(timedelta(minutes=30))
        await operations.replay_dead(Selection(consumer="tasks")).apply(actor="ada")
        print("a tick that is replayed at 13:30:", await worker.run_after(0))
        clock.advance(timedelta(minutes=30))
        try:
            await operations.trigger("report", actor="ada")
        except OperationError:
            print("a trigger while a tick is due: refused")
        await operations.pause(task="report", actor="ada")
        print("paused at 14:00:", await worker.run_after(0))
        await operations.resume(task="report", actor="ada")
        print("resumed:", await worker.run_after(60))

    clock = ManualClock(datetime(2030, 1, 7, 12, 30, tzinfo=UTC))
    for schedule, steps in [("0 * * * *", [0]), ("20 * * * *", [40, 10, 60])]:
        worker = Worker("changed", clock, schedule, missed="all")
        async with worker.app as app:
            await app.store.migrate()
            print(
                f"{schedule}:",
                [one for minutes in steps for one in await worker.run_after(minutes)],
            )


for part in [replays, broker_mode, own_transactions, secrets_in_the_broker, ticks]:
    asyncio.run(part())
