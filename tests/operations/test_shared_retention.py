"""A prune keeps what another consumer of the same database still needs."""

from datetime import UTC, datetime, timedelta

import pytest

from postroom import Consumer, Postroom, Settings, events
from postroom.connections import run, sqlite3_transactions
from postroom.operations import Operations
from postroom.settings import Retention
from postroom.stores.sqlite import SqliteStore
from postroom.testing.clock import ManualClock
from tests.support.waiting import until

DAY = timedelta(days=1)


class Database:
    def __init__(self, path):
        self.path, self.events = path, []
        self.clock = ManualClock(datetime.now(UTC) - 60 * DAY)
        self.store = SqliteStore(path, clock=self.clock)
        self.begin = sqlite3_transactions(path)

    def service(self, days):
        settings = Settings(broker="memory:", retention=Retention(sent=DAY, inbox=days * DAY))
        return Postroom(settings, store=SqliteStore(self.path), observers=[self.events.append])

    async def start(self, name, days):
        async with self.service(days) as postroom:
            consumer = Consumer(name, begin=self.begin, store=postroom.store)
            consumer.on("order.placed")(lambda _message, _context: None)
            async with postroom.running_consumer(consumer):
                pass

    def run(self, statement):
        with self.begin() as connection:
            return run(connection, statement)

    def handle_for_55_days(self, *consumers):
        with self.begin() as connection:
            for number in range(110):
                for consumer in consumers:
                    run(connection, self.store.mark(consumer, str(number)))
                self.clock.advance(DAY.total_seconds() / 2)

    async def prune(self, **options):
        async with self.service(7) as postroom:
            await Operations(postroom).prune(**options).apply(actor="test")
            return (await postroom.store.stats()).inbox


@pytest.fixture
async def database(tmp_path):
    database = Database(tmp_path / "shop.db")
    async with database.service(7) as postroom:
        await postroom.store.migrate()
    return database


async def test_an_idle_consumer_keeps_its_versions(database):
    advance = database.store.advance("idle", "order-1", 5)
    database.run(advance)
    database.handle_for_55_days("busy")

    await database.prune()

    assert database.run(advance) == 0


@pytest.mark.parametrize(
    ("options", "kept"),
    [
        ({}, {"billing": 110, "mail": 100}),
        ({"inbox_older_than": 2 * DAY}, {"billing": 110}),
        ({"inbox_older_than": 2 * DAY, "allow_duplicates": True}, {}),
    ],
)
async def test_a_service_with_a_longer_retention_keeps_its_ids(database, options, kept):
    await database.start("billing", 90)
    await database.start("mail", 7)
    database.handle_for_55_days("billing", "mail")

    assert await database.prune(**options) == kept


@pytest.mark.parametrize("options", [{"broker": None}, {"mode": "broker"}, {"mode": "store-first"}])
async def test_every_mode_records_its_retention(database, options):
    async with database.service(90) as postroom:
        consumer = Consumer("billing", begin=database.begin, store=postroom.store, **options)
        consumer.on("order.placed")(lambda _message, _context: None)

        async with postroom.running_consumer(consumer):
            await until(lambda: postroom.store.retention_of("billing"))

        assert await postroom.store.retention_of("billing") == 90 * DAY


async def test_a_consumer_that_cannot_record_its_retention_warns_and_runs(database):
    with database.begin() as connection:
        connection.execute(
            "create trigger refuse before insert on postroom_retention"
            " begin select raise(abort, 'denied'); end"
        )

    await database.start("billing", 90)

    warnings = [event.problem for event in database.events if isinstance(event, events.Warned)]
    assert any("retention is not recorded" in problem for problem in warnings)
    assert any(isinstance(event, events.Subscribed) for event in database.events)
