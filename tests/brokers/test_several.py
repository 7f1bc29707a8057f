"""One relay between one outbox and two brokers; each has its own outages."""

import asyncio
import sqlite3
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager
from datetime import timedelta
from pathlib import Path
from urllib.parse import urlsplit

import pytest

from postroom import events
from postroom.app import Postroom
from postroom.connections import sqlite3_transactions
from postroom.lab.servers.proxy import Proxy
from postroom.message import Message, State
from postroom.policies.retry import Backoff
from postroom.policies.route import Route
from postroom.relay import RelayOptions
from postroom.settings import Settings
from postroom.store import Query
from tests.brokers.kafka.fixtures import ids, make_topic
from tests.brokers.rabbitmq.fixtures import at_port, bound_queue, count
from tests.support import kafka
from tests.support.rabbitmq import Sandbox

MAIL = "mail.posted"
LONG = timedelta(seconds=20)
"""How long the relay waits for a broker that says nothing: the other has as long to be quick."""
OPTIONS = RelayOptions(
    lease=timedelta(minutes=1),
    publish_timeout=LONG,
    poll=timedelta(milliseconds=100),
    probe=Backoff(initial=timedelta(milliseconds=20), maximum=timedelta(milliseconds=200)),
)


class Shop:
    """Puts messages, and knows what became of them."""

    def __init__(self, path: Path, settings: Settings) -> None:
        self.postroom = Postroom(settings, observers=[self._observe])
        self._begin = sqlite3_transactions(path)
        self._events: asyncio.Queue[events.Event] = asyncio.Queue()
        self.ids: dict[str, list[str]] = {}

    def put(self, kind: str, number: int) -> None:
        """Commit so many messages of that type."""
        batch = [Message(type=kind, key=f"k{n % 7}", payload=b"{}") for n in range(number)]
        with self._begin() as connection:
            assert isinstance(connection, sqlite3.Connection)
            self.postroom.sync_outbox.put(connection, *batch)
        self.ids.setdefault(kind, []).extend(message.id for message in batch)

    async def until(self, kind: str, *, sent: int, unless: type[events.Event]) -> None:
        """Wait until so many more of a type are sent, and refuse to see that event before."""
        async with asyncio.timeout(60):
            while sent:
                event = await self._events.get()
                assert not isinstance(event, unless), event
                sent -= isinstance(event, events.Sent) and event.entry.message.type == kind

    async def happened(self, kind: type[events.Event]) -> events.Event:
        """Return the next event of that kind."""
        async with asyncio.timeout(60):
            while True:
                event = await self._events.get()
                if isinstance(event, kind):
                    return event

    def _observe(self, event: events.Event) -> None:
        self._events.put_nowait(event)


@pytest.fixture
def proxy(rabbit: Sandbox) -> Iterator[Proxy]:
    """A wire to RabbitMQ that can be cut."""
    with Proxy("127.0.0.1", urlsplit(rabbit.url).port or 5672) as made:
        yield made


@asynccontextmanager
async def relaying(shop: Shop) -> AsyncIterator[None]:
    async with shop.postroom as postroom:
        await postroom.store.migrate()
        async with postroom.running_relay():
            yield


@pytest.mark.soak
async def test_one_broker_falls_silent_and_the_other_goes_on(
    tmp_path: Path, rabbit: Sandbox, proxy: Proxy, log: kafka.Sandbox
) -> None:
    """While the relay still waits for an answer of the one, the other takes all that comes."""
    trail = make_topic(log.servers, f"{log.prefix}trail", partitions=2)
    queue = await bound_queue(rabbit.url, log.prefix, MAIL)
    shop = Shop(
        tmp_path / "shop.db",
        Settings(
            store=f"sqlite:///{tmp_path}/shop.db",
            broker=f"{at_port(rabbit.url, proxy.port)}?exchange={log.prefix}&heartbeat=1m",
            brokers={"audit": log.url},
            relay=OPTIONS,
            routes=(Route(name="trail", types=("audit.*",), topic=trail, broker="audit"),),
        ),
    )
    async with relaying(shop):
        shop.put(MAIL, 20)
        await shop.until(MAIL, sent=20, unless=events.Paused)
        proxy.silence()
        shop.put(MAIL, 20)
        await shop.happened(events.Publishing)

        for _ in range(5):
            shop.put("audit.noted", 200)
            await shop.until("audit.noted", sent=200, unless=events.Paused)
        proxy.refuse()
        paused = await shop.happened(events.Paused)
        shop.put("audit.noted", 200)
        await shop.until("audit.noted", sent=200, unless=events.Resumed)
        proxy.restore()
        await shop.until(MAIL, sent=20, unless=events.Dead)

        rows = await shop.postroom.store.find(Query(), limit=2000)

    assert isinstance(paused, events.Paused)
    assert paused.route == "default"
    assert {(row.state, row.attempts) for row in rows} == {(State.SENT, 0)}
    assert sorted(ids(log.servers, trail)) == sorted(shop.ids["audit.noted"])
    assert await count(rabbit.url, queue) >= 40
