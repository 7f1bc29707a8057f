"""Groups of dead messages, selection by cause, and the forecast of a replay."""

from datetime import UTC, datetime

import pytest

from postroom import Postroom
from postroom.consumer import IgnoreStale
from postroom.errors import BrokerUnavailable, CauseNotFound, DuplicateRisk, InvalidOperation
from postroom.operations import ConsumerForecast, Operations, Selection
from postroom.store import Query
from tests.operations.system import ACTOR, DAY, recent
from tests.support.dead_letters import causes, dead, named, subscribe, write

ALL = Selection()


async def test_groups_cover_the_outbox_the_inboxes_and_the_brokers(system, monkeypatch):
    monkeypatch.setattr("postroom.operations.selection._PAGE", 2)
    ids = [dead(system, f"ValueError: order {n}\n  File {n}", key=f"k{n}") for n in range(4)]
    dead(system, "ValueError: order 9", consumer="mail")
    dead(system, "broken")
    await system.dead_letter()
    await system.dead_letter("audit")
    await system.dead(2)

    found = await system.operations.dead_groups()

    largest, rows = found.groups[0], await system.postroom.store.find(Query(ids=ids), limit=100)
    assert [(one.consumer, one.route, one.count) for one in found.groups] == [
        ("billing", None, 4),
        ("billing", None, 3),
        (None, "default", 2),
        ("mail", None, 1),
    ]
    assert (found.total, found.messages, found.groups[1].types) == (4, 10, ("bill", "order"))
    assert (largest.cause, largest.example_error) == ("ValueError: order *", "ValueError: order 0")
    assert (largest.example_id, largest.example_key) == (ids[0], "k0")
    assert (largest.first_at, largest.last_at) == (rows[0].settled_at, rows[-1].settled_at)
    assert (await system.operations.dead_groups(Selection(route="default"))).messages == 2
    assert len((await system.operations.dead_groups(limit=1)).groups) == 1


async def test_the_largest_groups_are_returned_and_all_are_counted(system):
    for error in "abcc":
        dead(system, error)

    largest = await system.operations.dead_groups(limit=2)

    assert [group.count for group in largest.groups] == [2, 1]
    assert (largest.total, largest.messages) == (3, 4)


@pytest.mark.parametrize("method", ["replay_dead", "discard_dead"])
async def test_a_cause_selects_only_its_group(system, method):
    others = {dead(system, "other"), dead(system, "broken", consumer="mail")}
    own = {dead(system, "broken"), await system.dead_letter()}
    cause = [(await system.operations.dead_groups()).groups[0].id.upper()]

    listed = await system.operations.dead_letters(causes=cause)
    first = await system.operations.dead_letters(causes=cause, limit=1)
    result = await getattr(system.operations, method)(ALL, causes=cause).apply(actor=ACTOR)

    assert {one.message.id for one in listed.messages} == own
    assert (len(first.messages), first.total, result.count) == (1, 2, 2)
    assert {one.example_id for one in (await system.operations.dead_groups()).groups} == others
    assert [one.count for one in await system.operations.audit()] == [1, 1]
    with pytest.raises(CauseNotFound):
        await system.operations.dead_letters(causes=cause)


@pytest.mark.parametrize("given", ["0123abcd", ["KeyError"], [""], [1]])
async def test_an_invalid_cause_is_refused(system, given):
    with pytest.raises(InvalidOperation, match="cause"):
        system.operations.discard_dead(ALL, causes=given)


async def test_a_consumer_is_searched_in_its_own_database_and_only_once(system):
    consumers = [await named(system, "mail", "mail.db"), await named(system, "billing", "shop.db")]
    dead(system, "broken")
    mail = dead(system, "broken", consumer="mail", file="mail.db")
    operations = system.operations

    groups = await operations.dead_groups(consumers=consumers)
    one = await operations.dead_letters(Selection(ids=[mail]), consumers=consumers)
    change = operations.replay_dead(Selection(consumer="mail"), consumers=consumers)
    result = await change.apply(actor=ACTOR)

    assert [(one.consumer, one.count) for one in groups.groups] == [("billing", 1), ("mail", 1)]
    assert (one.total, result.count) == (1, 1)
    assert [one.actor for one in await consumers[0].store.audit(limit=9)] == [ACTOR]


async def test_a_replay_warns_of_an_earlier_message_with_another_cause(system):
    dead(system, "first", key="a")
    dead(system, "second", key="a")
    ids = await causes(system)

    async def warnings(*names):
        change = system.operations.replay_dead(ALL, causes=[ids[one] for one in names])
        return {one.code: one.message for one in (await change.preview()).warnings}

    assert ids["first"] in (await warnings("second"))["overtakes_dead"]
    assert "overtakes_dead" not in await warnings("first")
    assert "overtakes_dead" not in await warnings("first", "second")


async def test_the_guard_applies_to_a_cause(system):
    await system.dead()
    dead(system, "broken")
    system.age(400)
    ids = await causes(system)

    stored = await system.operations.replay_dead(ALL, causes=[ids.pop("broken")]).preview()

    assert stored.count == 1
    with pytest.raises(DuplicateRisk):
        await system.operations.replay_dead(ALL, causes=ids.values()).apply(actor=ACTOR)


async def test_the_forecast_says_who_would_run_or_drop_each_message(system):
    first, *_ = await system.dead(3)
    await subscribe(system, "billing", "mail", "elsewhere")
    await subscribe(system, "unrelated", topic="other")
    consumers = [await named(system, "mail", "mail.db"), await named(system, "tax", "t.db", "bill")]
    write(system, system.postroom.store.mark("billing", first))
    write(system, system.postroom.store.mark("mail", first), "mail.db")

    with system.locked("shop.db", "broker.db", "mail.db"):
        found = await system.operations.replay_dead(ALL, consumers=consumers).forecast()
        limited = await system.operations.replay_dead(ALL, limit=1).forecast()
        assert (await system.operations.dead_groups(consumers=consumers)).messages == 3

    assert found == (
        ConsumerForecast(consumer="billing", run=2, duplicate=1),
        ConsumerForecast(consumer="elsewhere", unknown=3, reasons=("its inbox was not found",)),
        ConsumerForecast(consumer="mail", run=2, duplicate=1),
        ConsumerForecast(consumer="tax", no_handler=3),
    )
    assert limited[0] == ConsumerForecast(consumer="billing", duplicate=1)


async def test_the_forecast_of_stored_messages_concerns_only_their_consumer(system):
    billing = await named(system, "billing", "shop.db", versions=IgnoreStale())
    await subscribe(system, "mail")
    dead(system, "broken")
    dead(system, "broken", type="refund")
    dead(system, "broken", key="a", version=1)
    write(system, system.postroom.store.mark("billing", dead(system, "broken")))

    (found,) = await system.operations.replay_dead(ALL, consumers=[billing]).forecast()

    assert (found.run, found.no_handler, found.unknown, found.duplicate) == (1, 1, 1, 1)
    assert "later version" in found.reasons[0]


async def test_the_forecast_of_sent_messages_survives_a_broker_outage(system, monkeypatch):
    async def refuse():
        raise BrokerUnavailable("refused")

    (first,), _, (late,) = await system.sent(), await system.sent(), await system.sent()
    write(system, system.postroom.store.mark("billing", first))
    past = int((datetime.now(UTC) - DAY).timestamp() * 1e6)
    system.sql("update postroom_outbox set expires_at = ? where id = ?", past, late)

    async with Postroom(system.postroom.settings) as postroom:
        monkeypatch.setattr(postroom.broker, "queues", refuse)
        (found,) = await Operations(postroom).replay_sent(recent()).forecast()

    assert (found.duplicate, found.unknown, found.expired, found.run) == (1, 1, 1, 0)
    assert found.reasons == ("its subscriptions are not known",)
