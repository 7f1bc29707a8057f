"""A consumer in a process of its own: told by a brief what to do, it says what happens to it."""

import asyncio
import os
import signal
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from contextlib import AbstractAsyncContextManager, contextmanager, suppress
from dataclasses import dataclass
from datetime import timedelta
from multiprocessing.connection import Connection
from typing import Any, cast

import psycopg
import sqlalchemy as sa

from postroom import Consumer, Context, events
from postroom.broker import Delivery, Subscriber
from postroom.connections import run, sqlite3_transactions
from postroom.consumer import Mode
from postroom.drivers import open_broker
from postroom.message import Message
from postroom.policies.retry import Backoff, RetryPolicy
from postroom.store import Store
from postroom.store.statement import Statement
from postroom.stores.mysql import MysqlStore
from postroom.stores.sqlite import SqliteStore
from tests.support.postgresql import Sandbox

CONSUMER = "billing"
TYPE = "shop.order-placed"
KILLS, FAILS, WAITS = b"kills", b"fails", b"waits"
"""What a payload does to the handler; a number is an amount."""
ATTEMPTS = 5
STARTS = 2
_IDLE = "5s"
"""After so long the server ends the transaction of a process that is frozen: others wait for it."""
_EFFECT = "insert into effect (id, attempt, amount) values (:id, :attempt, :amount)"
_SOON = Backoff(initial=timedelta(milliseconds=10), maximum=timedelta(milliseconds=100))
_SAID = (
    events.Subscribed,
    events.Handling,
    events.Duplicate,
    events.Acknowledged,
    events.ConsumerPaused,
)


@dataclass(frozen=True, slots=True, kw_only=True)
class Brief:
    """What a process is told."""

    broker: str
    topic: str
    database: str
    schema: str = ""
    """Empty where the database is a file."""
    group: str = CONSUMER
    """The broker's; a consumer in two groups gets every message twice."""
    mode: Mode = "direct"
    dies_at: str = ""
    """The kind of event at which it kills itself."""
    concurrency: int = 4
    starts: int = STARTS
    patience: float = 5.0
    """Seconds that it waits for a lock of its database."""


def live(brief: Brief, pipe: Connection, go: Any) -> None:
    """Consume until something comes over the pipe; handlers that wait do so for `go`."""
    asyncio.run(_consume(brief, pipe, go))


async def _consume(brief: Brief, pipe: Connection, go: Any) -> None:
    def observe(event: Any) -> None:
        if type(event).__name__ == brief.dies_at:
            os.kill(os.getpid(), signal.SIGKILL)
        if isinstance(event, _SAID) and not getattr(event, "stored", False):
            with suppress(OSError):  # whoever started it is gone
                pipe.send(type(event).__name__)

    broker, stop = open_broker(brief.broker), asyncio.Event()
    with _database(brief) as (store, begin):
        consumer = Consumer(
            CONSUMER,
            begin=begin,
            store=store,
            mode=brief.mode,
            retry=RetryPolicy(max_attempts=ATTEMPTS, backoff=_SOON),
            on_dead="continue",
            concurrency=brief.concurrency,
            prefetch=100,
            starts=brief.starts,
            probe=_SOON,
            lease=timedelta(seconds=1),
            poll=timedelta(milliseconds=100),
            observers=[observe],
        )

        @consumer.on(TYPE, topic=brief.topic)
        def bill(order: Message, context: Context[Any]) -> None:
            amount = int(order.payload) if order.payload.isdigit() else 0
            row = {"id": order.id, "attempt": context.attempt, "amount": amount}
            run(context.connection, Statement(_EFFECT, [row]))
            if order.payload == KILLS:
                os._exit(1)
            if order.payload == FAILS:
                raise ValueError("an order that nobody can read")
            if order.payload == WAITS:
                go.wait()

        await broker.open()
        await store.open()
        async with asyncio.TaskGroup() as group:
            group.create_task(_told(pipe, stop))
            await consumer.run(Grouped(broker, brief.group), stop)
        await store.close()
        await broker.close()


async def _told(pipe: Connection, stop: asyncio.Event) -> None:
    with suppress(EOFError):
        await asyncio.to_thread(pipe.recv)
    stop.set()


@contextmanager
def _database(brief: Brief) -> Iterator[tuple[Store, Callable[[], Any]]]:
    if brief.database.startswith(("mysql:", "mariadb:")):
        url = "mysql+pymysql:" + brief.database.partition(":")[2]
        yield MysqlStore(brief.database), sa.create_engine(url).begin
        return
    if not brief.schema:
        begin = sqlite3_transactions(brief.database, timeout=brief.patience)
        patience = timedelta(seconds=brief.patience)
        yield SqliteStore(brief.database, busy_timeout=patience), begin
        begin.close()
        return
    place = Sandbox(brief.database, brief.schema, cast("Any", None))  # nobody watches here

    options = f"{place.options} -c idle_in_transaction_session_timeout={_IDLE}"

    @contextmanager
    def connected() -> Iterator[Any]:
        with (
            psycopg.connect(place.url, options=options) as connection,
            connection.transaction(),
        ):
            yield connection

    yield place.store, connected


class Grouped:
    """A broker that receives for a group of another name than the consumer's."""

    def __init__(self, broker: Subscriber, group: str) -> None:
        self._broker = broker
        self._group = group

    def subscribe(
        self, topics: Sequence[str], *, group: str, prefetch: int
    ) -> AbstractAsyncContextManager[AsyncIterator[Delivery]]:
        """Subscribe for the group."""
        del group
        return self._broker.subscribe(topics, group=self._group, prefetch=prefetch)
