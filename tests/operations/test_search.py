"""`Operations.find` and `Operations.timeline`."""

from datetime import UTC, datetime, timedelta

import pytest

from postroom import Consumer, Message, Postroom, Query, Settings, State
from postroom.connections import sqlite3_transactions
from postroom.desk.desk import Desk
from postroom.errors import InvalidOperation, MessageNotFound
from postroom.events import Committed
from postroom.operations import Operations, Search, Selection
from postroom.policies.retry import Backoff, RetryPolicy
from postroom.store import Kept
from postroom.store.outcome import Dead, Retry
from postroom.stores.postgresql import PostgresqlStore
from postroom.stores.sqlite import SqliteStore
from tests.compat.connections import transactions
from tests.operations.system import ACTOR, DAY
from tests.support.postgresql import database
from tests.support.servers import needed, postgresql_servers
from tests.support.timelines import consumer_in, kinds, own_consumer, states, write
from tests.support.waiting import until

SOON = timedelta(milliseconds=1)


def order(key=None, **headers):
    headers = {name.replace("_", "-"): text for name, text in headers.items()}
    return Message(type="order", payload=b"{}", key=key, headers=headers)


def ids(found):
    return [one.message.id for one in found.entries]


@pytest.fixture
def operations(system):
    return system.operations


async def test_filters(system, operations):
    first, second, _ = await system.publish(order("a"), order("a"), order("a%"))
    system.age(2)
    (dead,) = await system.dead(key="a")
    stored = system.stored()
    yesterday = datetime.now(UTC) - DAY

    async def found(**fields):
        return ids(await operations.find(Search(**fields)))

    assert await found(key="a") == [dead, second, first]
    assert await found(key="a", until=yesterday) == [second, first]
    assert await found(since=yesterday) == [stored, dead]
    assert await found(states=[State.DEAD, State.READY]) == [stored, dead]
    assert await found(route="inbox:billing") == [stored]
    assert await found(type="other") == []


@pytest.mark.parametrize("name", [None, "checkout-7", 'é"%_\\', "a/b c"])
async def test_a_correlation_id_finds_the_whole_chain(system, operations, name):
    first = order() if name is None else order(correlation_id=name)
    name = name or first.id
    chain = [first, order(correlation_id=name), order(Correlation_Id=name)]
    await system.publish(*chain, order(correlation_id=name + "2"), order(other=name))

    found = await operations.find(Search(correlation_id=name))

    assert ids(found) == [one.id for one in reversed(chain)]


async def test_pages_over_several_databases_are_stable(system, operations):
    billing, expected = await own_consumer(system), []
    # Another spelling of the configured database must not double its rows.
    (system.path / "link").symlink_to(system.path)
    twin = consumer_in(system.path / "link" / "shop.db", "mail")
    await system.postroom.prepare(twin)
    for _ in range(2):
        expected += await system.publish(order("a"), order("a"), order("a"))
        write(billing, billing.store.keep([Kept("billing", stored := order("a"))]))
        expected.append(stored.id)

    seen, cursor = [], None
    while not seen or cursor:
        page = await operations.find(Search(key="a"), billing, twin, limit=2, cursor=cursor)
        seen, cursor = seen + ids(page), page.next_cursor
        write(billing, billing.store.keep([Kept("billing", order("a"))]))

    assert seen == expected[::-1]


async def test_bad_input_is_refused(system):
    for fields in (
        {"states": "dead"},
        {"states": ["gone"]},
        {"key": 42},
        {"key": "\0"},
        {"correlation_id": ""},
        {"since": datetime(2026, 1, 1)},  # noqa: DTZ001
    ):
        with pytest.raises(InvalidOperation):
            Search(**fields)
    for cursor in ("", "1.2", "-1", "9" * 30):
        with pytest.raises(InvalidOperation, match="cursor"):
            await system.operations.find(cursor=cursor)
    for message_id in ("", "\0", "\udcff"):
        with pytest.raises(MessageNotFound):
            await system.operations.timeline(message_id)


async def test_a_database_that_is_down_is_a_warning(system):
    (sent,) = await system.sent()
    down = consumer_in(system.path / "missing" / "billing.db")
    empty = consumer_in(system.path / "empty.db", "mail")

    found = await system.operations.find(None, down, empty)
    timeline = await system.operations.timeline(sent, down, empty)

    assert ids(found) == [sent]
    assert states(timeline) == {"billing": "unknown", "mail": "unknown"}
    for result in (found, timeline):
        assert [one.code for one in result.warnings] == ["store_unreachable"] * 2


async def test_only_subscribers_are_expected_to_handle_a_message(system):
    billing = await own_consumer(system)
    unrelated = consumer_in(system.path / "shop.db", "mail", topic="letter")
    elsewhere = consumer_in(system.path / "shop.db", "audit", broker="audit")
    for group in ("billing", "remote"):
        async with system.postroom.broker.subscribe(["order"], group=group, prefetch=1):
            pass
    (sent,) = await system.sent()

    timeline = await system.operations.timeline(sent, billing, unrelated, elsewhere)

    assert states(timeline) == {"billing": "no_record", "remote": "unknown"}
    assert [(one.code, one.route) for one in timeline.waits] == [("not_running", "inbox:billing")]


async def test_without_history_the_row_tells_of_its_failures(system, operations):
    waiting = system.stored(Retry(delay=DAY, error="later"))
    system.sql("update postroom_outbox set attempts = 3")
    dead = system.stored(Dead("broken", blocks=False))

    first, second = await operations.timeline(waiting), await operations.timeline(dead)

    assert [(one.kind, one.error) for one in first.steps] == [("stored", None), ("failed", "later")]
    assert [one.code for one in first.waits] == ["retry", "not_running"]
    assert kinds(second) == ["stored", "dead"]
    assert states(second) == {"billing": "dead"}


async def test_a_store_without_inbox_lookups_does_not_report_a_consumer_as_late(system, operations):
    billing = consumer_in(system.path / "shop.db")
    billing = Consumer(
        "billing", begin=billing.begin, store=operations._postroom.store, handlers=billing.handlers
    )
    (sent,) = await system.sent()
    write(billing, billing.store.mark("billing", sent))

    timeline = await operations.timeline(sent, billing)

    expected = "handled" if operations is system.operations else "unknown"
    assert (states(timeline), timeline.waits) == ({"billing": expected}, ())


async def test_a_discarded_message_is_not_reported_as_handled(system):
    named, filtered = (system.stored(Dead("broken", blocks=False)) for _ in range(2))
    await system.operations.discard_dead(Selection(), limit=1).apply(actor=ACTOR)
    await Desk(system.postroom.store).discard(Query(route="inbox:billing"))

    first, second = [await system.operations.timeline(one) for one in (named, filtered)]

    assert (states(first), kinds(first)) == ({"billing": "discarded"}, ["discarded"])
    assert second.consumers[0].text == "handled, or discarded"


async def test_a_paused_route_and_a_version_gap(system):
    with sqlite3_transactions(system.path / "shop.db")() as connection:
        system.postroom.sync_outbox.put(connection, ready := order())
    early = system.stored(
        Retry(delay=DAY, error="waits for version 2", blocks=False, wait_reason="version")
    )
    routes = {"default": False, "inbox:billing": True}
    await system.postroom.store.lease("relay", routes=routes, lease=DAY, renewal=DAY)

    (paused,) = (await system.operations.timeline(ready.id)).waits
    (gap,) = (await system.operations.timeline(early)).waits

    assert (paused.code, gap.code, gap.repairs) == ("paused", "version_gap", ())


@pytest.fixture(params=["sqlite", *needed(postgresql_servers()[:1], "PostgreSQL")])
def billing_store(request, tmp_path):
    if request.param == "sqlite":
        yield SqliteStore(tmp_path / "billing.db")
    else:
        with database(request.param.url) as url:
            yield PostgresqlStore(url)


@pytest.mark.soak_cases(("broker", "postgresql"), ("direct", "sqlite"))
@pytest.mark.parametrize("mode", ["direct", "broker"])
async def test_the_story_of_a_repaired_message(system, billing_store, mode):
    trace, broken, postroom = "4bf92f3577b34da6a3ce929d0e0e4736", True, system.postroom
    invoice = Message(type="invoice", payload=b"{}")
    begin = transactions(billing_store.url)
    retry = RetryPolicy(max_attempts=2, backoff=Backoff(initial=SOON, maximum=SOON))
    billing = Consumer(
        "billing", begin=begin, store=billing_store, mode=mode, retry=retry, poll=20 * SOON
    )

    @billing.on("order")
    def bill(_message, context):
        if broken:
            raise ValueError("no tax rate")
        context.put(invoice)

    async def timeline(message_id):
        return await system.operations.timeline(message_id, billing)

    async def recorded():
        return len(await billing_store.failures(sent)) == 2

    await postroom.prepare(billing)
    await billing_store.migrate()
    (sent,) = await system.publish(order("a", traceparent=f"00-{trace}-00f067aa0ba902b7-01"))
    async with postroom.running_consumer(billing):
        await until(recorded)
    dead, broken = await timeline(sent), False
    own = Postroom(Settings(broker="memory:"), store=billing_store)
    change = Operations(own if mode == "direct" else postroom).replay_dead
    await change(Selection(consumer="billing")).apply(actor=ACTOR)
    async with postroom.running_consumer(billing):
        await until(lambda: any(isinstance(one, Committed) for one in system.events))
    begin.close()
    repaired, child = await timeline(sent), await timeline(invoice.id)
    await system.operations.prune(sent_older_than=timedelta(0)).apply(actor=ACTOR)
    pruned = await timeline(sent.upper())

    (repair,) = dead.waits[0].repairs
    assert (states(dead), dead.trace_id) == ({"billing": "dead"}, trace)
    assert repair.store == (billing_store.url if mode == "direct" else None)
    assert kinds(repaired) == ["put", "sent", "failed", "dead", "replayed", "handled", "caused"]
    assert repaired.steps[2].error == "ValueError: no tax rate"
    assert (states(repaired), repaired.waits) == ({"billing": "handled"}, ())
    assert (child.steps[0].related_id, child.correlation_id) == (sent, sent)
    assert (pruned.id, pruned.message, kinds(pruned)) == (sent, None, kinds(repaired)[2:])
