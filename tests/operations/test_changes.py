"""Previews, limits, actors, the audit log and refused arguments."""

from datetime import UTC, datetime

import pytest

from postroom.errors import AmbiguousPosition, ConsumerNotFound, InvalidOperation, MessageNotFound
from postroom.events import DeskActed
from postroom.operations import Selection
from postroom.store import Query
from postroom.store.outcome import Retry
from tests.operations.system import ACTOR, CHANGES, DAY


def count(result):
    return result.count if hasattr(result, "count") else result.sent


@pytest.mark.parametrize("name", CHANGES)
async def test_a_preview_is_exact_and_only_apply_changes_and_audits(system, name):
    await system.fill()
    change, before = CHANGES[name](system.operations), system.dump()

    preview = await change.preview()
    assert system.dump() == before
    result = await change.apply(actor=ACTOR)

    records = await system.operations.audit()
    action = name.partition("_")[0]
    assert count(result) == count(preview) == sum(one.count for one in records) > 0
    assert {(one.actor, one.action) for one in records} == {(ACTOR, action)}
    assert any('"broker": "default"' in record.detail for record in records) == name.endswith(
        "of_consumer"
    )
    assert sum(one.count for one in system.events if isinstance(one, DeskActed)) == count(result)


async def test_a_broker_change_that_cannot_be_audited_is_a_warning(system):
    await system.dead_letter()
    change = system.operations.discard_dead(Selection(consumer="billing"), broker="default")

    with system.locked("shop.db"):
        result = await change.apply(actor=ACTOR)

    assert (result.count, [one.code for one in result.warnings]) == (1, ["not_audited"])


async def test_a_retry_skips_messages_that_fail_again_between_batches(system, monkeypatch):
    monkeypatch.setattr("postroom.operations.changes.unsent.MAX_BATCH", 2)
    monkeypatch.setattr("postroom.stores.sql.store._REPLAY_BATCH", 2)
    for _ in range(5):
        system.stored(Retry(delay=DAY, error="first"))
    system.sql(
        "create trigger fail after insert on postroom_audit begin update postroom_outbox "
        "set state = 'waiting', due_at = 1, error = 'second' where state = 'ready'; end"
    )

    result = await system.operations.retry_waiting(Selection()).apply(actor=ACTOR)

    rows = await system.postroom.store.find(Query(), limit=100)
    assert (result.count, [row.error for row in rows]) == (5, ["second"] * 5)


@pytest.mark.parametrize("name", CHANGES)
@pytest.mark.parametrize("actor", [" ", None])
async def test_apply_needs_an_actor(system, name, actor):
    with pytest.raises(InvalidOperation, match="actor"):
        await CHANGES[name](system.operations).apply(actor=actor)


async def test_apply_changes_no_more_than_was_previewed(system):
    await system.dead(2)
    change = system.operations.discard_dead(Selection())
    await change.preview()
    late = await system.dead()

    result = await change.apply(actor=ACTOR)

    assert result.count == 2
    assert [one.message.id for one in (await system.operations.dead_letters()).messages] == late
    assert (await change.apply(actor=ACTOR)).count == 1


@pytest.mark.parametrize(("limit", "batches"), [(None, [1, 2, 2]), (3, [1, 2]), (0, [])])
@pytest.mark.parametrize("method", ["replay_dead", "discard_dead"])
async def test_a_change_is_limited_and_batched(system, monkeypatch, method, limit, batches):
    monkeypatch.setattr("postroom.operations.changes.unsent.MAX_BATCH", 2)
    monkeypatch.setattr("postroom.stores.sql.store._REPLAY_BATCH", 2)
    await system.dead(5)

    result = await getattr(system.operations, method)(Selection(), limit=limit).apply(actor=ACTOR)

    assert result.count == sum(batches)
    assert [one.count for one in await system.operations.audit()] == batches


async def test_one_unknown_id_stops_the_whole_change(system):
    ids = await system.dead()

    with pytest.raises(MessageNotFound) as refused:
        await system.operations.discard_dead(Selection(ids=[*ids, "other"])).apply(actor=ACTOR)

    assert refused.value.ids == ("other",)
    assert (await system.operations.dead_letters()).total == 1


async def test_an_unknown_consumer_gets_a_suggestion(system):
    system.stored()

    with pytest.raises(ConsumerNotFound, match="did you mean 'billing'"):
        await system.operations.retry_waiting(Selection(consumer="biling")).apply(actor=ACTOR)


async def test_a_position_in_two_brokers_needs_the_broker(system):
    kept, _ = await system.dead_letter(), await system.dead_letter("audit")
    billing = Selection(consumer="billing")
    (letter,) = (await system.operations.dead_letters(billing, broker="audit")).messages
    selection = Selection(consumer="billing", ids=[str(letter.position)])

    with pytest.raises(AmbiguousPosition, match="broker='default' or broker='audit'"):
        await system.operations.discard_dead(selection).apply(actor=ACTOR)
    await system.operations.discard_dead(selection, broker="audit").apply(actor=ACTOR)

    left = await system.operations.dead_letters(billing)
    assert [one.message.id for one in left.messages] == [kept]


async def test_a_misspelled_route_is_named(system):
    await system.dead()

    result = await system.operations.replay_dead(Selection(route="defualt")).apply(actor=ACTOR)

    (warning,) = result.warnings
    assert (result.count, warning.code) == (0, "unknown_route")
    assert "did you mean 'default'?" in warning.message


@pytest.mark.parametrize("query", ["status", "checks"])
async def test_a_name_in_place_of_a_consumer_is_refused(system, query):
    with pytest.raises(InvalidOperation, match=r"Consumer.*'billing'"):
        await getattr(system.operations, query)("billing")


async def test_a_replay_warns_of_a_released_key(system):
    await system.parked("a")
    change = system.operations.replay_dead(Selection())
    assert (await change.preview()).warnings == ()

    await system.operations.release(Selection(key="a")).apply(actor=ACTOR)

    assert [one.code for one in (await change.preview()).warnings] == ["out_of_order"]


@pytest.mark.parametrize(
    ("fields", "named"),
    [
        ({"ids": []}, "ids is empty"),
        ({"ids": iter(())}, "ids is empty"),
        ({"ids": "abc"}, "ids must be"),
        ({"ids": iter([1])}, "ids"),
        ({"consumer": "billing", "route": "default"}, "route"),
        ({"since": datetime.now(UTC).replace(tzinfo=None)}, "time zone"),
        ({"since": datetime.now(UTC), "until": datetime.now(UTC) - DAY}, "later than until"),
    ],
)
def test_an_invalid_selection_is_rejected(fields, named):
    with pytest.raises(InvalidOperation, match=named):
        Selection(**fields)


@pytest.mark.parametrize(
    ("make", "named"),
    [
        (lambda ops: ops.discard_waiting(Selection()), "set ids, consumer"),
        (lambda ops: ops.replay_sent(Selection(type="order")), "set ids or since"),
        (lambda ops: ops.reprocess(Selection(ids=["a"])), "consumer"),
        (lambda ops: ops.discard_dead(None), "selection"),
        (lambda ops: ops.discard_dead(Selection(), limit=-1), "limit"),
        (lambda ops: ops.discard_dead(Selection(), broker="audit"), "consumer"),
        (lambda ops: ops.discard_dead(Selection(consumer="a"), broker="audid"), "'audit'"),
        (lambda ops: ops.prune(sent_older_than=-DAY), "sent_older_than"),
    ],
)
async def test_an_error_names_the_python_argument(system, make, named):
    with pytest.raises(InvalidOperation, match=named):
        await make(system.operations).apply(actor=ACTOR)
