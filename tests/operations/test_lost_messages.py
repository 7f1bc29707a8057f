"""Running processes find lost messages by default, and no prune deletes their last copy."""

import asyncio
import sqlite3
import threading
from contextlib import asynccontextmanager, closing
from datetime import UTC, datetime, timedelta

import pytest

from postroom import Message, Postroom, ids
from postroom.app import loss_watch
from postroom.app.wiring import resources_of
from postroom.cli.topology_checks import record_bindings
from postroom.consumer import heartbeat
from postroom.desk import losses
from postroom.errors import InvalidOperation
from postroom.message import SENSITIVE
from postroom.operations import Operations, Selection
from postroom.operations.reconcile import in_flight
from postroom.operations.status.losses import give_up
from tests.support.postgresql import database
from tests.support.servers import needed, postgresql_servers
from tests.support.waiting import until
from tests.system.matrix.site import pairs, site
from tests.system.matrix.worker import CONSUMER

__all__ = ["site"]

NOW = timedelta(0)
OTHER_BROKERS = ("rabbitmq", "kafka", "nats", "redis", "servicebus", "sqs")
each_broker = pytest.mark.parametrize(
    "site", pairs(*(f"sqlite-{name}" for name in OTHER_BROKERS)), indirect=True
)


@pytest.fixture(autouse=True)
def quick_rounds(monkeypatch):
    for name in ("ROUND", "_OVERDUE"):
        monkeypatch.setattr(loss_watch, name, timedelta(milliseconds=20))
    monkeypatch.setattr("postroom.app.runner.ROUND", timedelta(milliseconds=20))
    monkeypatch.setattr(losses, "_PAGE", 7)
    monkeypatch.setattr(heartbeat, "_ACTIVE", 0.1)
    monkeypatch.setattr(heartbeat, "_IDLE", 0.1)
    monkeypatch.setattr("postroom.brokers.sqs.broker._COUNT_LAG", timedelta(seconds=1))
    for name in ("_QUIET", "WATCH", "_POLL"):
        monkeypatch.setattr(in_flight, name, 0.01)


class Shop:
    def __init__(self, app, topic, name=CONSUMER, inbox_store=None, **options):
        self.app, self.topic, self.operations = app, topic, Operations(app)
        self.billed, self.may_bill = [], threading.Event()
        self.may_bill.set()
        inbox = options.pop("inbox", True)
        options |= {"store": inbox_store} if inbox_store else {}
        self.billing = app.consumer(name, lease="2s", **options)

        @self.billing.on(topic, inbox=inbox)
        def bill(message):
            self.may_bill.wait(60)
            self.billed.append(int(message.payload))

    async def send(self, *numbers, **fields):
        fields = {"type": self.topic, "topic": self.topic, "key": "k", **fields}
        with self.app.begin() as session:
            for number in numbers:
                self.app.put(session, Message(payload=b"%d" % number, **fields))
        relay = self.app.relay()
        while not (await relay.step()).idle:
            pass
        await relay.leave()

    async def handle(self, *numbers, and_others=()):
        """`and_others` are earlier messages of other keys, which may come after these."""
        async with self.app.running_consumer(self.billing):
            await self.send(*numbers)
            await until(lambda: {*numbers, *and_others} <= set(self.billed))

    async def lose(self, *numbers):
        """As in a purge, the broker has confirmed them and no longer has them."""
        await self.send(*numbers)
        async with self.app.broker.subscribe([self.topic], group=CONSUMER, prefetch=50) as received:
            for _ in numbers:
                await (await anext(received)).ack()

    async def findings(self):
        findings = (await self.operations.status()).findings
        return [one for one in findings if one.consumer == self.billing.name]

    async def lost(self):
        findings = (await self.operations.status()).findings
        return [one.problem for one in findings if one.code == "messages_lost"]

    async def prune(self, **options):
        prune = self.operations.prune(sent_older_than=NOW, **options)
        preview, result = await prune.preview(), await prune.apply(actor="ada")
        assert preview.sent == result.sent
        return result

    async def check(self, rounds=3):
        watch = loss_watch.LossWatch(resources_of(self.app), self.billing, self.app.broker)
        for _ in range(rounds):
            await asyncio.sleep(loss_watch.ROUND.total_seconds() * 1.5)
            await watch.check()


@asynccontextmanager
async def opened(folder, store=None, broker=None, topic="order", **options):
    store, broker = store or f"sqlite:///{folder}/shop.db", broker or f"sqlite:///{folder}/queue.db"
    async with Postroom.from_url(store, broker=broker) as app:
        await app.store.migrate()
        yield Shop(app, topic, **options)


@pytest.fixture
async def shop(tmp_path):
    async with opened(tmp_path) as shop:
        await shop.handle(0)
        yield shop


@pytest.fixture(params=needed(postgresql_servers(), "PostgreSQL"))
def server_store(request):
    with database(request.param.url) as url:
        yield url


async def check_a_purge(shop):
    await shop.lose(*range(1, 44))
    assert (await shop.prune()).sent == 1, "they are kept before any process has looked"

    async with shop.app.running_consumer(shop.billing):
        await shop.send(44, 45)
        await until(lambda: 45 in shop.billed)

        async def is_reported():
            return [text[:30] for text in await shop.lost()] == ["43 sent messages never reached"]

        await until(is_reported, within=30)
        pruned = await shop.prune()
        report = await shop.operations.reconcile()
        await shop.operations.repair(report).apply(actor="ada")
        assert await shop.lost() == []
        await until(lambda: len(shop.billed) == 46)

    assert (pruned.sent, report.missing) == (2, 43)
    assert "kept 43 old messages" in pruned.warnings[0].message
    assert sorted(shop.billed) == list(range(46))
    assert (await shop.prune()).sent == 43


async def test_a_purge_is_a_problem_and_its_messages_outlast_a_prune(shop):
    await check_a_purge(shop)


@pytest.mark.soak
@each_broker
async def test_a_purge_on_each_broker(site, server_store, tmp_path):
    async with opened(tmp_path, server_store, site.place.url, site.place.topic) as shop:
        await shop.handle(0)
        await check_a_purge(shop)


@pytest.mark.soak
@each_broker
async def test_deliveries_that_a_slow_worker_holds_are_no_loss(site, server_store, tmp_path):
    async with opened(tmp_path, server_store, site.place.url, site.place.topic) as shop:
        await shop.handle(0)
        shop.may_bill.clear()
        async with shop.app.running_consumer(shop.billing):
            await shop.send(1, 2, 3)
            await shop.check(rounds=50)
            assert await shop.lost() == []
            shop.may_bill.set()
            await until(lambda: len(shop.billed) == 4)


async def test_a_relay_finds_the_losses_of_a_consumer_that_is_stopped(shop):
    await shop.lose(1)

    async with shop.app.running_relay():
        await until(shop.lost)


async def test_a_backlog_an_expiry_and_other_messages_are_no_loss(shop):
    await shop.lose(1)
    soon = datetime.now(UTC) + timedelta(seconds=600)
    await shop.send(2, expires_at=soon)
    await shop.send(3, headers={SENSITIVE: "true"})
    await shop.send(4, type="refund", topic="refund")
    with shop.app.begin() as session:
        session.connection().exec_driver_sql(
            "update postroom_outbox set expires_at = 1 where payload = cast('1' as blob)"
        )

    await shop.check()

    assert await shop.lost() == []
    assert (await shop.prune()).sent == 3, "only the one in the backlog stays"
    await shop.handle(5)
    assert shop.billed == [0, 2, 3, 5]


async def test_a_loss_ends_if_its_message_arrives_or_is_given_up(shop):
    await shop.lose(1, 2)
    await shop.check()
    (first, _) = await shop.app.store.lost_rows(CONSUMER, after_seq=0, limit=9)

    late = Message(id=first.id, type=shop.topic, topic=shop.topic, key="k", payload=b"1")
    await shop.app.broker.publish([late], timeout=timedelta(seconds=30))
    async with shop.app.running_consumer(shop.billing):
        await until(lambda: 1 in shop.billed)
    await shop.check(rounds=1)
    assert [text[:14] for text in await shop.lost()] == ["1 sent message"]
    assert (await shop.prune()).sent == 2

    await give_up(shop.app.store, CONSUMER, actor="ada")
    await shop.check()
    assert (await shop.lost(), (await shop.prune()).sent) == ([], 1)


async def test_a_loss_can_be_repaired_behind_a_backlog_and_after_its_ids_were_pruned(
    shop, tmp_path
):
    await shop.lose(1)
    await shop.check()
    await shop.handle(2)
    await shop.prune(inbox_older_than=NOW, allow_duplicates=True, archive=tmp_path / "archive")
    await shop.send(3)
    await shop.check()

    report = await shop.operations.reconcile(Selection(consumer=CONSUMER))
    await shop.operations.repair(report).apply(actor="ada")
    await shop.handle(4)

    assert sorted(shop.billed) == [0, 1, 2, 3, 4]


@pytest.mark.parametrize(
    ("options", "reason"),
    [
        ({"inbox": False}, "inbox=False"),
        ({"ids": ids.joined(ids.own, ids.topic())}, "it sets `ids`"),
    ],
)
async def test_what_cannot_be_checked_is_shown_and_holds_no_prune_back(tmp_path, options, reason):
    async with opened(tmp_path, **options) as shop:
        await shop.handle(0)
        await shop.lose(1)
        await shop.check()

        status = await shop.operations.status()

        (note,) = [one for one in status.warnings if one.code == "losses_not_checked"]
        assert reason in note.message
        assert (await shop.lost(), (await shop.prune()).sent) == ([], 2)


async def test_a_renamed_consumer_takes_over_the_losses_and_the_unchecked_messages(shop, tmp_path):
    await shop.lose(1)
    await shop.check()
    await shop.lose(2)
    with closing(sqlite3.connect(tmp_path / "queue.db", autocommit=True)) as broker:
        broker.execute("delete from message")  # a new group would get the retained ones

    async with opened(tmp_path, name="invoicing") as renamed:
        assert (await renamed.operations.move(CONSUMER, "invoicing").apply(actor="ada")).retired
        assert (await renamed.prune()).sent == 1
        await renamed.check()
        assert [text[:15] for text in await renamed.lost()] == ["2 sent messages"]
        report = await renamed.operations.reconcile()
        await renamed.operations.repair(report).apply(actor="ada")
        await renamed.handle(3)

    assert renamed.billed == [1, 2, 3]


async def test_a_retired_consumer_with_its_own_database_holds_no_prune_back(tmp_path):
    async with Postroom.from_url(f"sqlite:///{tmp_path}/billing.db") as own:
        await own.store.migrate()
        async with opened(tmp_path, begin=own.begin, inbox_store=own.store) as shop:
            await shop.handle(0)
            await shop.lose(1)
            await shop.check()
            await shop.send(2)
            await shop.operations.retire(CONSUMER).apply(actor="ada")

    async with Postroom(shop.app.settings) as app:
        operations = Operations(app)
        assert (await operations.prune(sent_older_than=NOW).apply(actor="ada")).sent == 3
        assert "messages_lost" not in {one.code for one in (await operations.status()).findings}


async def test_an_idle_round_writes_nothing(shop):
    await shop.check()
    before = await shop.app.store.loss_checks()

    await shop.check()

    assert await shop.app.store.loss_checks() == before


async def test_a_repair_delivers_nothing_from_before_a_handler(shop):
    await shop.send(1, 2, type="signup", topic="signup")
    async with shop.app.broker.subscribe(["signup"], group=CONSUMER, prefetch=1) as received:
        for _ in range(2):  # only the embedded broker keeps them for a later subscriber
            await (await anext(received)).ack()
    later = Postroom.from_url(shop.app.settings.store, broker=shop.app.settings.broker)
    async with later:
        shop = Shop(later, shop.topic)
        shop.billing.on("signup")(lambda _: None)
        await shop.handle(3)

        report = await shop.operations.reconcile()
        backfill = await shop.operations.reconcile(backfill=True)

    assert (report.missing, report.consumers[0].not_subscribed, backfill.missing) == (0, 2, 2)
    assert "before_subscription" in [notice.code for notice in report.warnings]


async def test_a_loss_in_a_backlog_is_counted_but_not_guessed(shop):
    await shop.send(1, key="a")
    await shop.send(2, key="b")
    await shop.send(3, key="c")
    async with shop.app.broker.subscribe([shop.topic], group=CONSUMER, prefetch=3) as received:
        deliveries = [await anext(received) for _ in range(3)]
        await deliveries[1].ack()

    report = await shop.operations.reconcile()
    await shop.operations.repair(report).apply(actor="ada")

    assert (report.missing, list(report.messages())) == (1, [])
    assert (await shop.operations.reconcile()).missing == 1
    await shop.handle(5, and_others={1, 3})
    await shop.operations.repair(await shop.operations.reconcile()).apply(actor="ada")
    await shop.handle(4, and_others={2})
    assert sorted(shop.billed) == [0, 1, 2, 3, 4, 5]


@pytest.mark.parametrize("later", [(), (3,)])
async def test_a_repair_repeats_nothing_after_the_inbox_was_emptied(shop, later):
    await shop.handle(1)
    await shop.check()
    await shop.handle(2)
    with shop.app.begin() as session:
        session.connection().exec_driver_sql("delete from postroom_inbox")
    await shop.handle(*later)
    await shop.check()

    report = await shop.operations.reconcile()
    await shop.operations.repair(report).apply(actor="ada")
    await shop.handle(4)

    assert (report.missing, report.consumers[0].unknown) == (0, 3)
    assert "deleted without a prune" in str(report.warnings)
    assert shop.billed == [0, 1, 2, *later, 4]


async def test_a_loss_before_the_first_worker_is_found_and_repaired(tmp_path):
    async with opened(tmp_path) as shop:
        await record_bindings(shop.billing, shop.app.broker)
        await shop.app.store.open()
        await shop.lose(1, 2)
        await shop.handle(3)
        await shop.check()

        assert [text[:29] for text in await shop.lost()] == ["2 sent messages never reached"]
        assert f"(first run `postroom pause {CONSUMER}`" in str(
            (await shop.operations.status()).problems
        )
        await shop.operations.repair(await shop.operations.reconcile()).apply(actor="ada")
        await shop.handle(4)

        assert sorted(shop.billed) == [1, 2, 3, 4]


async def test_a_parked_dead_letter_is_known_to_overtake_before_the_repair(tmp_path):
    async with opened(tmp_path, errors={ValueError: "dead"}) as shop:
        await shop.handle(0)
        await shop.lose(1)
        with shop.app.begin() as session:
            bad = Message(type=shop.topic, topic=shop.topic, key="k", payload=b"not a number")
            (parked,) = shop.app.put(session, bad)
        await shop.send()

        async def is_dead():
            return (await shop.operations.reconcile()).consumers[0].dead == 1

        async with shop.app.running_consumer(shop.billing):
            await until(is_dead)
        report = await shop.operations.reconcile(include_in_flight=True)
        overtaken = [message.overtaken_by for message in report.messages()]
        result = await shop.operations.repair(report).apply(actor="ada")

    assert overtaken == [parked.id]
    assert "already has later messages" in str(result.warnings)
    assert "after the comparison" not in str(result.warnings)


@pytest.mark.parametrize("later", [(), (3,)])
async def test_a_loss_from_before_the_check_can_be_repaired(tmp_path, later):
    """As after an upgrade, no process has checked the messages that are older than the inbox."""
    async with opened(tmp_path) as shop:
        await shop.handle()
        await shop.lose(1, 2)
        with shop.app.begin() as session:
            session.connection().exec_driver_sql("delete from postroom_loss_check")
        await shop.handle(*later)
        async with shop.app.running_consumer(shop.billing):
            await until(shop.app.store.loss_checks)

        report = await shop.operations.reconcile()
        await shop.operations.repair(report).apply(actor="ada")
        await shop.handle(4)

    assert (report.missing, report.consumers[0].unknown) == (2, 0)
    assert shop.billed == [*later, 1, 2, 4]


async def test_the_printed_repair_keeps_the_order_behind_a_backlog(shop):
    await shop.lose(1)
    async with shop.app.running_consumer(shop.billing):
        await until(shop.lost, within=30)
    await shop.lose(2)
    await shop.send(3)
    findings = (await shop.operations.status()).findings
    (finding,) = (one for one in findings if one.code == "messages_lost")

    whole = "--include-in-flight" in finding.command
    report = await shop.operations.reconcile(include_in_flight=whole)
    await shop.operations.repair(report).apply(actor="ada")
    await shop.handle(4)

    assert shop.billed == [0, 1, 2, 3, 4]


@pytest.mark.parametrize("is_recorded", [False, True])
async def test_a_resume_waits_for_the_repair_of_a_loss(shop, is_recorded):
    await shop.lose(1, 2)
    if is_recorded:
        await shop.check()
    await shop.operations.pause(CONSUMER, actor="ada")
    await shop.send(3)

    with pytest.raises(InvalidOperation, match=r"lost at least 2 messages.* --include-in-flight"):
        await shop.operations.resume(CONSUMER, actor="ada")
    report = await shop.operations.reconcile(include_in_flight=True)
    await shop.operations.repair(report).apply(actor="ada")
    await shop.send(4)
    await shop.operations.resume(CONSUMER, actor="ada")
    await shop.handle(5)

    assert shop.billed == [0, 1, 2, 3, 4, 5]


@pytest.mark.parametrize("force", [False, True])
async def test_a_backlog_or_force_lets_a_resume_pass(shop, force):
    await shop.operations.pause(CONSUMER, actor="ada")
    await (shop.lose if force else shop.send)(1, 2)

    result = await shop.operations.resume(CONSUMER, actor="ada", force=force)

    assert (result.changed, result.pause, result.warnings) == (True, None, ())


@pytest.mark.parametrize(
    "site", pairs("sqlite-embedded", "sqlite-rabbitmq", "sqlite-redis"), indirect=True
)
async def test_a_stopped_consumer_with_a_loss_is_repaired_before_its_start(tmp_path, site):
    async with opened(tmp_path, broker=site.place.url, topic=site.place.topic) as shop:
        await shop.handle(0)
        await shop.send(1)
        (backlog,) = await shop.findings()
        await shop.handle(2)
        await shop.lose(3, 4)
        await shop.send(5)

        (finding,) = await shop.findings()
        report = await shop.operations.reconcile(include_in_flight=True)
        await shop.operations.repair(report).apply(actor="ada")
        repaired = await shop.findings()
        await shop.handle(6)

    assert (backlog.code, finding.code) == ("no_worker", "messages_lost")
    assert "its queue lacks at least 2 sent messages" in finding.problem
    assert finding.command[-2:] == ("--repair", "--include-in-flight")
    assert {one.code for one in repaired} == {"no_worker"}
    assert shop.billed == [0, 1, 2, 3, 4, 5, 6]
