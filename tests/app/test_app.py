"""Postroom puts the parts together, and takes them apart again."""

import asyncio
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from postroom import events
from postroom.app import Postroom
from postroom.brokers.memory import MemoryBroker
from postroom.connections import sqlite3_transactions
from postroom.consumer import Consumer, Context
from postroom.errors import SchemaMismatch, SettingsError, StoreError, StoreUnavailable
from postroom.message import Message, State
from postroom.policies.route import Route, Routes
from postroom.relay import Relay
from postroom.settings import Settings
from postroom.store import Query
from postroom.stores.memory import MemoryStore, MemoryTransaction
from tests.support.application import OPTIONS, Arrival, OrderPlaced, put, settings

__all__ = ["settings"]


async def test_the_parts_come_from_the_settings() -> None:
    route = Route(name="orders", types=("shop.*",))

    postroom = Postroom(Settings(store="memory:", broker="memory:", routes=(route,)))

    assert isinstance(postroom.store, MemoryStore)
    assert isinstance(postroom.broker, MemoryBroker)
    assert [each.name for each in postroom.routes] == ["orders", "default"]


async def test_ready_made_parts_come_first(settings: Settings) -> None:
    store, broker = MemoryStore(), MemoryBroker()

    postroom = Postroom(settings, store=store, broker=broker)

    assert postroom.store is store
    assert postroom.broker is broker


def test_from_settings_reads_the_file(tmp_path: Path) -> None:
    path = tmp_path / "shop.toml"
    path.write_text('store = "memory:"\nbroker = "memory:"\n[relay]\nbatch = 7')

    assert Postroom.from_settings(path).settings.relay.batch == 7


def test_a_wrong_address_is_refused_before_anything_is_opened() -> None:
    with pytest.raises(SettingsError):
        Postroom(Settings(store="nothing:"))


def test_an_address_alone_is_answered_with_what_to_write() -> None:
    address: Any = "sqlite:///postroom.db"

    with pytest.raises(SettingsError, match=r"Postroom\(Settings\(store="):
        Postroom(address)


async def test_a_message_goes_all_the_way(settings: Settings) -> None:
    """Put, relayed in the background of a program, and handled once."""
    handled = Arrival(events.Acknowledged)
    seen: list[int] = []
    async with Postroom(settings) as postroom:
        store = postroom.store
        assert isinstance(store, MemoryStore)
        consumer = Consumer("shipping", begin=store.begin, store=store, observers=[handled])

        @consumer.on(OrderPlaced)
        def ship(order: OrderPlaced, context: Context[MemoryTransaction]) -> None:
            assert context.attempt == 1
            seen.append(order.number)

        async with postroom.running_relay() as relay, postroom.running_consumer(consumer):
            put(postroom, 7)
            relay.wake()
            await handled.wait()

        assert not (await postroom.store.stats()).relays
    assert seen == [7]


async def test_a_consumer_that_cannot_begin_is_told_before_the_block(settings: Settings) -> None:
    """Otherwise the block would wait for its messages for ever."""
    async with Postroom(settings) as postroom:
        idle = Consumer("idle", begin=MemoryStore().begin, store=postroom.store)

        with pytest.raises(SettingsError, match="no handlers"):
            async with postroom.running_consumer(idle):
                pytest.fail("it does not run")


class SlowStore(MemoryStore):
    """Takes a while to open, and fails the first time."""

    def __init__(self) -> None:
        super().__init__()
        self.opened: list[bool] = []

    async def open(self) -> None:
        """Note what came of it."""
        await asyncio.sleep(0)
        self.opened.append(bool(self.opened))
        if len(self.opened) == 1:
            raise StoreUnavailable("not yet")


async def test_consumers_that_share_a_store_wait_until_it_is_open(settings: Settings) -> None:
    store = SlowStore()
    one, other = (Consumer(name, begin=store.begin, store=store) for name in ("one", "other"))
    async with Postroom(settings) as postroom:
        with pytest.raises(StoreUnavailable):
            await postroom.prepare(one)
        slow = asyncio.create_task(postroom.prepare(one))
        await asyncio.sleep(0)

        await postroom.prepare(other)

        assert store.opened == [False, True]
        await slow


async def test_the_relay_has_the_options_and_observers_of_the_whole(settings: Settings) -> None:
    sent = Arrival(events.Sent)
    stop = asyncio.Event()
    async with Postroom(settings, observers=[sent]) as postroom:
        message_id = put(postroom)
        running = asyncio.create_task(postroom.run_relay(stop))
        await sent.wait()
        stop.set()
        await running

        (entry,) = await postroom.store.find(Query(ids=(message_id,)), limit=100)
        assert entry.state is State.SENT


async def test_a_relay_may_have_a_name(settings: Settings) -> None:
    async with Postroom(settings) as postroom:
        names = {postroom.relay(name="relay-1").name for _ in "ab"}
        assert len(names) == 2
        assert all(name.startswith("relay-1-") for name in names)
        assert postroom.relay().name != postroom.relay().name


async def within(postroom: Postroom, error: Exception | None = None) -> None:
    """Be a program with a relay inside, and fail if told to."""
    async with postroom, postroom.running_relay():
        await asyncio.sleep(0)
        if error is not None:
            raise error


async def test_an_error_in_the_block_stops_the_relay_and_is_raised_as_it_is(
    settings: Settings,
) -> None:
    stopped = Arrival(events.RelayStopped)

    with pytest.raises(ZeroDivisionError):
        await within(Postroom(settings, observers=[stopped]), ZeroDivisionError())

    await stopped.wait()


async def test_a_relay_that_cannot_work_says_so_at_the_end_of_the_block(tmp_path: Path) -> None:
    settings = Settings(store=f"sqlite:///{tmp_path}/none.db", broker="memory:")

    with pytest.raises(SchemaMismatch, match="postroom init"):
        await within(Postroom(settings))


async def test_the_end_closes_both(tmp_path: Path) -> None:
    settings = Settings(
        store=f"sqlite:///{tmp_path}/shop.db", broker=f"sqlite:///{tmp_path}/broker.db"
    )
    async with Postroom(settings) as postroom:
        await postroom.store.migrate()
        assert (await postroom.store.stats()).schema_version == 10

    with pytest.raises(StoreError, match="not open"):
        await postroom.store.stats()


async def test_the_store_stays_open_until_the_last_block_ends(tmp_path: Path) -> None:
    postroom = Postroom(Settings(store=f"sqlite:///{tmp_path}/shop.db", broker="memory:"))
    first_has_ended = asyncio.Event()

    async def first() -> None:
        async with postroom:
            await postroom.store.migrate()
        first_has_ended.set()

    async def second() -> int:
        async with postroom:
            await first_has_ended.wait()
            async with postroom:
                pass
            return (await postroom.store.stats()).schema_version

    assert await asyncio.gather(first(), second()) == [None, 10]
    with pytest.raises(StoreError, match="not open"):
        await postroom.store.stats()


async def test_a_consumer_follows_the_routes_of_whoever_runs_it() -> None:
    """What its handler puts goes their way, and it listens where they send its types."""
    mail = Route(name="mail", types=("mail.*",), topic="letters", on_dead="park")
    happened = Arrival(events.Acknowledged)
    postroom = Postroom(
        Settings(store="memory:", broker="memory:", relay=OPTIONS, routes=(mail,)),
        observers=[happened],
    )
    assert isinstance(postroom.store, MemoryStore)
    consumer = Consumer("postman", begin=postroom.store.begin, store=postroom.store)

    @consumer.on("mail.posted")
    def forward(posted: Message, context: Context[MemoryTransaction]) -> None:
        context.put(Message(type="mail.forwarded", payload=posted.payload))

    async with postroom, postroom.running_relay():
        with postroom.store.begin() as transaction:
            postroom.sync_outbox.put(transaction, Message(type="mail.posted", payload=b"dear"))
        async with postroom.running_consumer(consumer):
            await happened.wait()
        (forwarded,) = [
            entry
            for entry in await postroom.store.find(Query(route=mail.name), limit=100)
            if entry.message.type == "mail.forwarded"
        ]

    assert consumer.within(postroom.routes).topics == ("letters",)
    assert (forwarded.route, forwarded.message.topic) == ("mail", "letters")


async def test_routes_and_consumers_name_their_brokers() -> None:
    """What goes to one broker is not in the other, and each consumer listens at its own."""
    trail = Route(name="trail", types=("audit.*",), broker="audit")
    settings = Settings(
        store="memory:", broker="memory:", brokers={"audit": "memory:"}, relay=OPTIONS
    )
    postroom = Postroom(replace(settings, routes=(trail,)), observers=[])
    store = postroom.store
    assert isinstance(store, MemoryStore)
    arrived: dict[str, list[str]] = {"default": [], "audit": []}
    stop, loop = asyncio.Event(), asyncio.get_running_loop()

    async with postroom, postroom.running_relay(), asyncio.TaskGroup() as group:
        for broker, kinds in arrived.items():
            consumer = Consumer(f"at-{broker}", begin=store.begin, store=store, broker=broker)

            @consumer.on("audit.noted", "shop.order-placed")
            def note(
                message: Message, _context: Context[MemoryTransaction], kinds: list[str] = kinds
            ) -> None:
                kinds.append(message.type)
                if all(arrived.values()):
                    loop.call_soon_threadsafe(stop.set)

            group.create_task(postroom.run_consumer(consumer, stop))
        with store.begin() as transaction:
            postroom.sync_outbox.put(
                transaction, Message(type="audit.noted", payload=b""), OrderPlaced(1)
            )
        await asyncio.wait_for(stop.wait(), 10)

    assert arrived == {"default": ["shop.order-placed"], "audit": ["audit.noted"]}


async def test_a_broker_that_nobody_set_is_refused_with_what_to_write(settings: Settings) -> None:
    trail = Route(name="trail", broker="audit")
    postroom = Postroom(settings)
    consumer = Consumer("billing", begin=object, store=postroom.store, broker="audit")  # type: ignore[arg-type]

    with pytest.raises(SettingsError, match=r"'trail' goes to the broker 'audit'.*\[brokers\]"):
        replace(settings, routes=(trail,))
    with pytest.raises(SettingsError, match=r"'billing' consumes from the broker 'audit'"):
        await postroom.run_consumer(consumer)
    with pytest.raises(SettingsError, match=r"'trail' goes to .* brokers={'audit': ...}"):
        Relay(postroom.store, postroom.broker, routes=Routes([trail]))


async def test_by_default_trouble_is_logged_with_its_traceback(
    settings: Settings, caplog: pytest.LogCaptureFixture
) -> None:
    """A first program with a typo in its handler must not be silent."""
    postroom = Postroom(settings)
    assert isinstance(postroom.store, MemoryStore)
    failed = Arrival(events.HandlerFailed)
    consumer = Consumer(
        "billing", begin=postroom.store.begin, store=postroom.store, observers=[failed]
    )

    @consumer.on(OrderPlaced)
    def handle(_order: OrderPlaced, _context: Context[MemoryTransaction]) -> None:
        raise LookupError("no such table: bill")

    async with postroom, postroom.running_relay():
        put(postroom)
        stop = asyncio.Event()
        running = asyncio.ensure_future(postroom.run_consumer(consumer, stop))
        await failed.wait()
        stop.set()
        await running

    (record,) = [one for one in caplog.records if "handler-failed" in str(one.msg)]
    assert "no such table: bill" in record.getMessage()
    assert record.exc_info is not None
    assert "in handle" in caplog.text


@pytest.mark.parametrize("begin", ["shop.db", MemoryStore().begin()])
def test_what_cannot_be_called_begins_no_transaction(begin: Any) -> None:
    with pytest.raises(
        SettingsError, match=r"'billing' cannot begin a transaction: .*without calling"
    ):
        Consumer("billing", begin=begin, store=MemoryStore())


async def test_what_begins_no_transaction_is_named(settings: Settings) -> None:
    """The error must not blame the tables, which exist."""
    without_path: Any = sqlite3_transactions
    async with Postroom(settings) as postroom:
        consumer = Consumer("billing", begin=without_path, store=postroom.store)
        consumer.on(OrderPlaced)(lambda _order, _context: None)

        with pytest.raises(
            SettingsError, match=r"'billing' cannot begin a transaction: .*without calling"
        ):
            await asyncio.wait_for(postroom.run_consumer(consumer), 60)
