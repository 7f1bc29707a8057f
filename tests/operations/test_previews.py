"""A token changes exactly the previewed messages, once."""

import zlib
from base64 import urlsafe_b64decode, urlsafe_b64encode
from dataclasses import replace
from datetime import UTC, datetime
from urllib.parse import quote
from uuid import uuid4

import pytest

from postroom import Message, Postroom
from postroom._internal.clock import to_micros
from postroom.errors import DuplicateRisk, InvalidOperation, StoreUnavailable
from postroom.message import State
from postroom.operations import Operations, Selection
from postroom.operations.changes.model import Outcome
from postroom.store import Kept, Query
from postroom.store.outcome import Dead, Retry
from tests.operations.system import ACTOR, DAY
from tests.support.dead_letters import causes, named, write
from tests.support.operating import keep

SELECTIONS = {
    "replay": (Selection(), 5),
    "discard": (Selection(), 5),
    "release": (Selection(), 1),
    "retry": (Selection(), 1),
    "discard_waiting": (Selection(consumer="billing"), 1),
}


@pytest.mark.parametrize("action", SELECTIONS)
async def test_a_token_applies_once(system, action):
    await system.fill()
    selection, count = SELECTIONS[action]
    before = system.dump()
    preview = await system.operations.preview(action, selection)
    assert system.dump() == before

    first = await system.operations.apply(preview.token, actor=ACTOR)
    after = system.dump()
    second = await system.operations.apply(preview.token, actor=ACTOR)

    assert (len(preview.messages), preview.total) == (count, count)
    assert (first.changed, first.skipped) == (count, 0)
    assert (second.changed, second.skipped) == (0, count)
    assert system.dump() == after != before
    assert sum(one.count for one in await system.operations.audit()) == count
    outcome = await system.operations.outcome(preview.token)
    where = {"replay": "pending", "retry": "pending", "release": "dead"}.get(action, "finished")
    assert getattr(outcome, where) == count


def ids(preview):
    return [one.id for one in preview.messages]


def codes(result):
    return [one.code for one in result.warnings]


async def change(system, action, *selection, consumers=(), **options):
    preview = await system.operations.preview(action, *selection, consumers=consumers, **options)
    return await system.operations.apply(preview.token, actor=ACTOR, consumers=consumers)


async def test_another_process_applies_the_token_and_the_timeline_names_the_actor(system):
    head = await system.parked("a")
    letter = await system.dead_letter()
    preview = await system.operations.preview("replay")
    later = await system.dead()

    async with Postroom(system.postroom.settings, observers=[]) as other:
        applied = await Operations(other).apply(preview.token, actor=ACTOR)

    assert [(m.id, m.route, m.key, m.type, m.state, m.broker) for m in preview.messages] == [
        (head, "parcels", "a", "parcel", State.DEAD, None),
        (letter, "inbox:billing", None, "bill", State.DEAD, "default"),
    ]
    assert (preview.held, preview.messages[1].error, applied.changed) == (1, "broken", 2)
    assert quote(preview.token, safe="") == preview.token
    assert ids(await system.operations.preview("replay")) == later
    steps = (await system.operations.timeline(head)).steps
    assert f"replayed by {ACTOR}" in [one.text for one in steps]


@pytest.mark.parametrize("action", ["replay", "discard", "release"])
async def test_a_message_that_died_again_is_skipped(system, action):
    await system.parked("a")
    preview = await system.operations.preview(action)
    await change(system, "replay")
    await system.publish(Message(type="order", payload=b"{}"))

    applied = await system.operations.apply(preview.token, actor=ACTOR)

    assert (applied.changed, applied.skipped) == (0, 1)
    assert (await system.operations.outcome(preview.token)).dead == 1


async def test_a_row_that_dies_again_during_apply_is_skipped(system):
    (again,) = await system.dead()
    await system.dead()
    preview = await system.operations.preview("discard")

    def die_again(_applied):
        now = to_micros(datetime.now(UTC))
        system.sql("update postroom_outbox set settled_at = ? where id = ?", now, again)

    applied = await system.operations.apply(preview.token, actor=ACTOR, progress=die_again)

    assert (applied.changed, applied.skipped) == (1, 1)
    assert ids(await system.operations.preview("discard")) == [again]


async def test_a_dead_letter_that_died_again_is_skipped(system):
    await system.dead_letter()
    preview = await system.operations.preview("replay")
    await system.operations.apply(preview.token, actor=ACTOR)
    async with system.postroom.broker.subscribe(["bill"], group="billing", prefetch=1) as received:
        await (await anext(received)).reject("still broken")

    assert (await system.operations.apply(preview.token, actor=ACTOR)).changed == 0
    assert await system.operations.outcome(preview.token) == Outcome(dead=1)


async def test_a_further_failure_voids_a_retry_but_not_a_discard(system):
    keep(system, Retry(delay=DAY, error="later"))
    retry = await system.operations.preview("retry")
    discard = await system.operations.preview("discard_waiting", Selection(type="order"))
    system.sql("update postroom_outbox set due_at = due_at - 1, attempts = attempts + 1")

    assert await system.operations.outcome(retry.token) == Outcome(waiting=1)
    assert (await system.operations.apply(retry.token, actor=ACTOR)).changed == 0
    assert (await system.operations.apply(discard.token, actor=ACTOR)).changed == 1


async def test_discard_waiting_takes_scheduled_messages_unless_they_were_moved(system):
    due = datetime.now(UTC) + DAY
    moved, kept = await system.publish(
        *(Message(type="order", payload=b"{}", deliver_at=due) for _ in range(2))
    )
    preview = await system.operations.preview("discard_waiting", Selection(type="order"))
    write(system, system.postroom.store.move([moved], due + DAY))

    applied = await system.operations.apply(preview.token, actor=ACTOR)

    assert (set(ids(preview)), applied.changed) == ({moved, kept}, 1)
    assert [one.message.id for one in await system.postroom.store.find(Query(), limit=100)] == [
        moved
    ]
    with pytest.raises(InvalidOperation, match="all waiting messages"):
        await system.operations.preview("discard_waiting")


async def test_a_waiting_head_is_discarded_after_the_messages_that_it_holds(system):
    (head,) = keep(system, Retry(delay=DAY, error="later"), key="a")
    behind = keep(system, None, 12, key="a")
    system.sql("update postroom_outbox set state = 'held', blocks = 1 where id <> ?", head)

    everything = await system.operations.preview("discard_waiting", Selection(key="a"))
    some = await system.operations.preview("discard_waiting", Selection(key="a"), limit=3)

    assert (ids(everything), everything.held) == ([*reversed(behind), head], 0)
    assert (ids(some), some.total, some.held) == ([behind[1], behind[0], head], 13, 10)


@pytest.mark.parametrize("action", SELECTIONS)
async def test_a_consumers_own_database_is_changed_and_audited(system, action):
    billing = await named(system, "billing", "billing.db")
    waits = action in {"retry", "discard_waiting"}
    outcome = Retry(delay=DAY, error="later") if waits else Dead("broken", blocks=True)
    (stored,) = keep(system, outcome, file="billing.db", key="a")
    picks = [("inbox:billing", stored)]
    preview = await system.operations.preview(action, picks=picks, consumers=[billing])

    with pytest.raises(InvalidOperation, match="same consumers"):
        await system.operations.apply(preview.token, actor=ACTOR)
    applied = await system.operations.apply(preview.token, actor=ACTOR, consumers=[billing])

    (record,) = await billing.store.audit(limit=9)
    assert (applied.changed, record.actor, record.action) == (1, ACTOR, action.split("_")[0])
    assert not await system.operations.audit()


async def test_a_row_that_two_stores_reach_counts_once(system):
    (system.path / "link.db").symlink_to(system.path / "shop.db")
    billing = await named(system, "billing", "link.db")
    keep(system, Dead("broken", blocks=False), 3)
    keep(system, Retry(delay=DAY, error="later"), 3)

    for action in ("replay", "retry"):
        preview = await system.operations.preview(action, consumers=[billing], limit=2)
        assert (len(preview.messages), preview.total) == (2, 3)


async def test_a_database_that_is_down_is_a_warning(system, monkeypatch):
    billing = await named(system, "billing", "billing.db")
    keep(system, Dead("broken", blocks=False), file="billing.db")
    await system.dead()
    operations, given = system.operations, {"consumers": [billing]}
    token = (await operations.preview("discard", **given)).token

    async def down(*_, **__):
        raise StoreUnavailable("it is down")

    monkeypatch.setattr(billing.store, "find", down)
    preview = await operations.preview("discard", **given)
    applied = await operations.apply(token, actor=ACTOR, **given)
    outcome = await operations.outcome(token, **given)

    assert (preview.total, applied.changed, applied.skipped) == (1, 1, 1)
    assert (outcome.finished, outcome.unknown) == (1, 1)
    assert codes(preview) == codes(applied) == codes(outcome) == ["store_unreachable"]


async def test_the_duplicate_guard_is_checked_again_in_apply(system):
    await system.dead()
    young = await system.operations.preview("replay")
    system.sql("update postroom_outbox set created_at = 0")

    with pytest.raises(DuplicateRisk):
        await system.operations.apply(young.token, actor=ACTOR)
    old = await system.operations.preview("replay")
    applied = await system.operations.apply(old.token, actor=ACTOR, allow_duplicates=True)

    assert young.duplicate_risk is None
    assert "retention.inbox" in old.duplicate_risk
    assert (applied.changed, codes(applied)) == (1, ["duplicate_risk"])
    assert (await system.operations.apply(old.token, actor=ACTOR)).skipped == 1


async def test_a_replay_keeps_the_order_of_a_key_and_warns_of_what_it_overtakes(system):
    third, second = (keep(system, Dead("new", blocks=False), key="a", version=n)[0] for n in (3, 2))
    keep(system, Dead("old", blocks=False), key="a", version=1)

    preview = await system.operations.preview("replay", causes=[(await causes(system))["new"]])
    await system.operations.apply(preview.token, actor=ACTOR)

    ready = await system.postroom.store.find(Query(states=[State.READY]), limit=100)
    assert ids(preview) == [one.message.id for one in ready] == [second, third]
    assert codes(preview) == ["out_of_order", "overtakes_dead"]


async def test_progress_moves_with_each_batch(system):
    keep(system, Dead("broken", blocks=False), 450)
    preview, seen = await system.operations.preview("replay"), []

    applied = await system.operations.apply(preview.token, actor=ACTOR, progress=seen.append)

    assert [(one.changed, one.skipped) for one in seen] == [(0, 0), (200, 0), (400, 0), (450, 0)]
    assert seen[-1] == applied


async def test_a_pick_reads_only_its_own_message(system, monkeypatch):
    row, *_ = keep(system, Dead("broken", blocks=False), 20)
    letter, _ = [await system.dead_letter() for _ in range(2)]
    find, read = system.postroom.store.find, []

    async def counting(query, *, limit):
        read.extend(found := await find(query, limit=limit))
        return found

    monkeypatch.setattr(system.postroom.store, "find", counting)
    monkeypatch.setattr(system.postroom.broker, "dead_letters", None)
    picks = [("inbox:billing", row), ("inbox:billing", letter), ("default", row)]

    assert (await change(system, "discard", picks=picks)).changed == 2
    assert {one.message.id for one in read} == {row}


async def test_ids_may_be_pasted_in_another_spelling(system):
    first, _ = await system.dead(2)

    preview = await system.operations.preview("replay", Selection(ids=[f" {first.upper()} ", "x"]))

    assert ids(preview) == [first]


@pytest.mark.parametrize(
    "given",
    [
        {"picks": []},
        {"picks": [("default", "\0"), ("\ud800", "x"), ("inbox:billing", "\ud800")]},
        {"causes": ["00000000"]},
        {"selection": Selection(consumer="nobody")},
        {"selection": Selection(key="\0")},
    ],
)
async def test_nothing_matches(system, given):
    await system.fill()

    applied = await change(system, "discard", **given)

    assert (applied.total, await system.operations.audit()) == (0, [])


@pytest.mark.parametrize(
    ("action", "given"),
    [
        ("delete", {}),
        ("replay", {"limit": 0}),
        ("replay", {"limit": 10_001}),
        ("replay", {"picks": ["ab"]}),
        ("replay", {"picks": [("default",)]}),
        ("retry", {"causes": ["00000000"]}),
    ],
)
async def test_invalid_arguments(system, action, given):
    with pytest.raises(InvalidOperation):
        await system.operations.preview(action, **given)


async def test_a_damaged_or_foreign_token_is_refused(system):
    await system.dead()
    token = (await system.operations.preview("discard")).token
    content = zlib.decompress(urlsafe_b64decode(token + "=="))
    changed = [
        content.replace(b"discard", b"prune"),
        content.replace(b'"dead"', b"7"),
        content + b" " * 20_000_000,
        b"[" * 100_000,
    ]
    packed = [urlsafe_b64encode(zlib.compress(one)).decode() for one in changed]

    for damaged in ("", "ä", token[:-4], token + "AAAA", token[:20] + token[:19:-1], *packed):
        with pytest.raises(InvalidOperation, match="damaged"):
            await system.operations.apply(damaged, actor=ACTOR)
    settings = replace(system.postroom.settings, store=f"sqlite:///{system.path}/other.db")
    async with Postroom(settings, observers=[]) as other:
        with pytest.raises(InvalidOperation, match="another outbox"):
            await Operations(other).outcome(token)


async def test_a_preview_is_cut_to_fit_into_a_token(system, monkeypatch):
    monkeypatch.setattr("postroom.operations.changes.token.MAX_TOKEN", 1000)
    keep(system, Dead("broken", blocks=False), 100)

    preview = await system.operations.preview("replay")

    assert 0 < len(preview.messages) < preview.total
    assert (len(preview.token) <= 1000, codes(preview)) == (True, ["truncated"])


@pytest.mark.soak
async def test_the_largest_preview_fits_into_a_request(system):
    for _ in range(50_000 // 500):
        messages = [Message(id=str(uuid4()), type="order", payload=b"{}") for _ in range(500)]
        kept = [Kept("billing", one, Dead("broken", blocks=False)) for one in messages]
        write(system, system.postroom.store.keep(kept))

    preview = await system.operations.preview("replay")
    applied = await system.operations.apply(preview.token, actor=ACTOR)

    assert (preview.total, applied.changed) == (50_000, 10_000)
    assert len(preview.token) < 500_000
    assert await system.operations.outcome(preview.token) == Outcome(pending=10_000)


async def test_a_consumers_database_adds_only_what_the_list_shows(system):
    billing = await named(system, "billing", "billing.db")
    dead = Dead("broken", blocks=False)
    listed = [*await system.dead(), *keep(system, dead, file="billing.db")]
    (other,) = keep(system, dead, file="billing.db", consumer="other")

    everything = await system.operations.preview("discard", consumers=[billing])
    picked = await system.operations.preview(
        "discard", picks=[("inbox:other", other)], consumers=[billing]
    )

    assert ids(everything) == listed
    assert (await system.operations.dead_letters(consumers=[billing])).total == len(listed)
    assert ids(picked) == [other]


async def test_a_replay_does_not_overtake_a_message_that_died_again(system):
    first, _ = await system.dead(2, key="a")
    (other,) = await system.dead(key="b")
    preview = await system.operations.preview("replay")
    await system.operations.replay_dead(Selection(ids=[first])).apply(actor=ACTOR)
    await system.publish()

    applied = await system.operations.apply(preview.token, actor=ACTOR)

    ready = await system.postroom.store.find(Query(states=[State.READY]), limit=9)
    assert (applied.changed, applied.skipped) == (1, 2)
    assert [one.message.id for one in ready] == [other]


async def test_a_token_cannot_name_another_tenants_group(system):
    await system.dead_letter()
    system.postroom.name = "acme"
    token = (await system.operations.preview("discard")).token
    content = zlib.decompress(urlsafe_b64decode(token + "=="))
    edited = zlib.compress(content.replace(b'"billing"', b'"billing@globex"'))

    with pytest.raises(InvalidOperation, match="dead letters of another outbox"):
        await system.operations.apply(urlsafe_b64encode(edited).decode().rstrip("="), actor=ACTOR)
