"""The guards against duplicate effects hold for every caller, with or without a preview."""

from datetime import UTC, datetime
from uuid import UUID

import pytest

from postroom._internal.clock import to_micros
from postroom.errors import DuplicateRisk, InvalidOperation
from postroom.operations import Selection
from postroom.store.outcome import Dead
from tests.operations.system import ACTOR, DAY, recent


async def old_dead_row(system, **options):
    await system.dead()
    system.age(31)
    return system.operations.replay_dead(Selection(), **options)


async def old_dead_letter(system, **options):
    millis = to_micros(datetime.now(UTC) - 31 * DAY) // 1000
    await system.dead_letter(id=str(UUID(f"{millis:012x}7000800000000000000a")))
    return system.operations.replay_dead(Selection(consumer="billing"), **options)


async def old_sent_row(system, **options):
    await system.sent()
    system.age(31)
    return system.operations.replay_sent(recent(), **options)


async def early_prune(system, **options):
    await system.sent()
    system.sql("insert into postroom_inbox values ('billing', x'00', 'a', 1)")
    return system.operations.prune(inbox_older_than=DAY, **options)


risky = pytest.mark.parametrize("make", [old_dead_row, old_dead_letter, old_sent_row, early_prune])


@risky
async def test_apply_is_refused_without_a_preview(system, make):
    change = await make(system)
    before = system.dump()

    with pytest.raises(DuplicateRisk, match="allow_duplicates=True") as refused:
        await change.apply(actor=ACTOR)

    assert "--" not in str(refused.value)
    assert system.dump() == before


@risky
async def test_a_refused_preview_does_not_unlock_apply(system, make):
    change = await make(system)

    with pytest.raises(DuplicateRisk):
        await change.preview()
    with pytest.raises(DuplicateRisk):
        await change.apply(actor=ACTOR)


@risky
async def test_an_override_applies_the_change_with_a_warning(system, make):
    change = await make(system, allow_duplicates=True)

    result = await change.apply(actor=ACTOR)

    assert (result.inbox if make is early_prune else result.count) == 1
    assert "duplicate_risk" in {one.code for one in result.warnings}


@risky
async def test_a_form_value_is_not_an_override(system, make):
    with pytest.raises(InvalidOperation, match="allow_duplicates"):
        await make(system, allow_duplicates="false")


async def test_apply_checks_again_after_a_preview(system):
    await system.dead()
    await system.sent()
    changes = system.operations.replay_dead(Selection()), system.operations.replay_sent(recent())
    assert [(await change.preview()).count for change in changes] == [1, 1]

    system.age(31)

    for change in changes:
        with pytest.raises(DuplicateRisk):
            await change.apply(actor=ACTOR)


async def test_only_selected_messages_count(system):
    await system.dead()
    await system.sent()
    system.age(31)
    dead, sent = await system.dead(), await system.sent()

    replayed = await system.operations.replay_dead(Selection(ids=dead)).apply(actor=ACTOR)
    resent = await system.operations.replay_sent(Selection(ids=sent)).apply(actor=ACTOR)

    assert (replayed.count, resent.count) == (1, 1)


async def test_a_consumers_own_dead_rows_may_have_any_age(system):
    system.stored(Dead("broken", blocks=False))
    system.age(31)

    result = await system.operations.replay_dead(Selection(consumer="billing")).apply(actor=ACTOR)

    assert (result.count, result.warnings) == (1, ())


@pytest.mark.parametrize("sent", [DAY, 0 * DAY])
async def test_ids_may_be_pruned_together_with_their_messages(system, sent):
    change = system.operations.prune(sent_older_than=sent, inbox_older_than=DAY)

    assert (await change.apply(actor=ACTOR)).warnings == ()


async def test_naming_a_consumer_does_not_turn_a_replay_into_reprocessing(system):
    await system.fill()

    with pytest.raises(InvalidOperation, match=r"reprocess\(\)"):
        await system.operations.replay_sent(recent(consumer="billing")).apply(actor=ACTOR)
    by_route = system.operations.replay_sent(recent(route="inbox:billing"))
    assert (await by_route.apply(actor=ACTOR)).count == 0


async def test_a_first_replay_does_not_hide_the_age_from_a_second(system):
    (message_id,) = await system.sent()
    system.age(31)
    await system.operations.replay_sent(recent(), allow_duplicates=True).apply(actor=ACTOR)
    await system.publish()

    with pytest.raises(DuplicateRisk, match=message_id):
        await system.operations.replay_sent(recent()).apply(actor=ACTOR)


async def test_a_message_that_was_scheduled_long_ago_can_be_replayed_twice(system):
    await system.sent()
    system.sql("update postroom_outbox set deliver_at = created_at, created_at = 1")

    for _ in range(2):
        assert (await system.operations.replay_sent(recent()).apply(actor=ACTOR)).count == 1
        await system.publish()


@pytest.mark.parametrize("source", ["archive", "sent", "resent", "dead"])
async def test_a_replay_is_refused_before_the_cutoff_of_a_prune(system, source):
    archive = system.path / "archive" if source == "archive" else None
    ids = await (system.dead() if source == "dead" else system.sent())
    system.age(10)
    system.sql("insert into postroom_inbox select 'mail', id, id, created_at from postroom_outbox")
    if source == "resent":
        system.sql("update postroom_outbox set settled_at = ?", to_micros(datetime.now(UTC)))
    newer = Selection(ids=await system.sent())
    ages = {"sent_older_than": archive and 7 * DAY, "inbox_older_than": 7 * DAY}
    await system.operations.prune(**ages, archive=archive).apply(actor=ACTOR)

    replay = system.operations.replay_sent(Selection(ids=ids), archive=archive)
    if source == "dead":
        replay = system.operations.replay_dead(Selection(ids=ids))

    with pytest.raises(DuplicateRisk, match="the cutoff of a prune"):
        await replay.apply(actor=ACTOR)
    assert (await system.operations.replay_sent(newer).apply(actor=ACTOR)).count == 1
