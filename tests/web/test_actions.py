"""Previews, confirmations and progress."""

import asyncio
from datetime import timedelta
from functools import partial

import pytest

from postroom import Query, State
from postroom.errors import StoreUnavailable
from postroom.store.outcome import Dead, Retry
from postroom.web.pages import actions
from tests.operations.system import DAY
from tests.support.dead_letters import named
from tests.support.operating import keep
from tests.support.waiting import until
from tests.web.visitor import console_of, visiting


async def states(system):
    return {
        one.message.id: one.state for one in await system.postroom.store.find(Query(), limit=99)
    }


async def audited(system):
    return [(one.actor, one.action, one.count) for one in await system.operations.audit()]


@pytest.fixture(autouse=True)
def patient(monkeypatch):
    """The response to a confirmation has the result, however busy the machine is."""
    monkeypatch.setattr(actions, "_FIRST_WAIT", 60)


@pytest.mark.parametrize(
    ("button", "result", "state", "action"),
    [
        ("Replay", "Replayed 1 of 1 dead letter", State.READY, "replay"),
        ("Release the key", "Released 1 of 1 key", State.DEAD, "release"),
        ("Discard", "Discarded 1 of 1 dead letter", None, "discard"),
    ],
)
async def test_actions_on_a_dead_letter(system, visitor, button, result, state, action):
    head, other = await system.parked("a"), await system.parked("b")

    preview = await visitor.follow(await visitor.get("message", id=head), button)
    effect = "follow in order" if action == "replay" else "then run without it"
    assert f"Held behind it: 1 message, which will {effect}." in preview.text
    assert result in (await visitor.submit(preview)).text

    found = await states(system)
    assert (found.get(head), found[other]) == (state, State.DEAD)
    assert await audited(system) == [("web:alice", action, 1)]
    assert f"web:alice {action} 1" in (await visitor.get("audit")).text


@pytest.mark.parametrize(("button", "state"), [("Retry now", State.READY), ("Discard", None)])
async def test_actions_on_a_waiting_message(system, visitor, button, state):
    waiting = system.stored(Retry(delay=DAY, error="later"))

    await visitor.submit(await visitor.follow(await visitor.get("message", id=waiting), button))

    assert (await states(system)).get(waiting) == state


async def test_only_the_previewed_messages_are_changed(system, visitor):
    await system.dead(2)
    preview = await visitor.follow(await visitor.get("dead"), "Discard")
    (later,) = await system.dead()

    assert "Discarded 2 of 2" in (await visitor.submit(preview)).text
    assert list(await states(system)) == [later]


async def test_selected_rows_and_broker_letters(system, visitor):
    _, kept = await system.dead(2)
    await system.dead_letter()
    picks = [one for one in (await visitor.get("dead")).picks if kept not in one]

    preview = await visitor.get("preview", action="discard", picked=1, pick=picks)

    assert "Discarded 2 of 2" in (await visitor.submit(preview)).text
    assert (await visitor.get("dead")).picks == [f"default={kept}"]


async def test_submitting_twice_changes_once_even_in_another_worker(system, visitor):
    (dead,) = await system.dead()
    preview = await visitor.get("preview", action="replay")

    first, second = await asyncio.gather(visitor.submit(preview), visitor.submit(preview))
    await system.publish()  # it dies again
    async with visiting(console_of(system.postroom), cookies=visitor.client.cookies) as worker:
        third = await worker.submit(preview)

    assert "Replayed 1 of 1" in first.text
    assert "Replayed 1 of 1" in second.text
    assert "Dead again 1" in (await visitor.follow(first, "Refresh")).text
    assert "Replayed 0 of 1" in third.text
    assert "Skipped 1" in third.text
    assert await states(system) == {dead: State.DEAD}
    assert await audited(system) == [("web:alice", "replay", 1)]


async def test_a_duplicate_risk_must_be_accepted(system, visitor):
    await system.dead()
    system.age(400)
    preview = await visitor.get("preview", action="replay")

    assert "may happen twice" in preview.text
    await visitor.submit(preview, status=409)
    assert not await audited(system)
    assert "Replayed 1 of 1" in (await visitor.submit(preview, allow_duplicates="on")).text


async def test_a_damaged_form_changes_nothing(system, visitor):
    await system.dead()
    preview = await visitor.get("preview", action="discard")

    await visitor.submit(preview, token=preview.fields["token"][:-9], status=400)
    await visitor.submit(preview, token="x" * 5_000_000, status=413)
    await visitor.get("apply", **preview.fields)

    assert not await audited(system)


async def test_progress_and_a_failure_on_the_way(system, monkeypatch):
    await system.dead()
    system.stored(Dead("broken", blocks=False))
    store, reached, resume = system.postroom.store, asyncio.Event(), asyncio.Event()
    discard = store.discard

    async def second_fails(query, **options):
        if not options["dry_run"] and await audited(system):
            reached.set()
            await resume.wait()
            raise StoreUnavailable("the disk is full")
        return await discard(query, **options)

    monkeypatch.setattr(store, "discard", second_fails)
    console = console_of(system.postroom)
    async with visiting(console) as visitor:
        preview = await visitor.get("preview", action="discard")
        submitted = asyncio.create_task(visitor.submit(preview))
        await until(reached.is_set)
        (job_id,) = console._jobs._jobs
        running = await visitor.get("progress", id=job_id)
        resume.set()
        stopped = await submitted
        monkeypatch.setattr(store, "discard", discard)
        resumed = await visitor.submit(preview)

    assert "of 2 dead letters In progress" in running.text
    assert "Discarded 1 of 2 dead letters The disk is full" in stopped.text
    assert "Skipped 1" in resumed.text
    assert not await states(system)


async def test_an_outage_is_not_reported_as_done_before(system, monkeypatch):
    billing = await named(system, "billing", "billing.db")
    keep(system, Dead("broken", blocks=False), file="billing.db")

    async def down(*_, **__):
        raise StoreUnavailable("connection refused")

    async with visiting(console_of(system.postroom, billing)) as visitor:
        preview = await visitor.get("preview", action="discard")
        with monkeypatch.context() as patch:
            patch.setattr(billing.store, "find", down)
            failed, unread = await visitor.submit(preview), await visitor.get(preview.response.url)
        repeated = await visitor.submit(preview)

    assert "The action is incomplete" in failed.text
    assert "The messages cannot be read" in unread.text
    assert "Discarded 1 of 1" in repeated.text


@pytest.mark.parametrize("in_broker", [False, True])
async def test_the_rest_follows_a_canary_that_succeeds(system, in_broker):
    kind = "bill" if in_broker else "order"
    billing = await named(system, "billing", "shop.db", kind, poll=timedelta(milliseconds=20))
    for _ in range(3):
        if in_broker:
            await system.dead_letter()
        else:
            system.stored(Dead("broken", blocks=False))

    async with (
        system.postroom.running_consumer(billing),
        visiting(console_of(system.postroom, billing)) as visitor,
    ):
        page = await visitor.submit(await visitor.get("preview", action="replay"), canary="1")

    assert "Replayed 3 of 3 dead letters 3 of 3 succeeded" in page.text
    assert await audited(system) == [("web:alice", "replay", 2), ("web:alice", "replay", 1)]


async def test_a_canary_that_fails_stops_the_replay(system, visitor):
    first, *_ = await system.dead(3)
    preview = await visitor.get("preview", action="replay")

    async with system.postroom.running_relay():
        await visitor.submit(preview, canary="1")
        page = await visitor.submit(preview, canary="1")

    assert f"1 canary message failed again. Not replayed: 2 dead letters. {first}" in page.text
    assert "Skipped" not in page.text
    assert await audited(system) == [("web:alice", "replay", 1)]


async def test_a_canary_needs_a_running_relay(system, visitor, monkeypatch):
    impatient = partial(actions.ReplayControl, timeout=timedelta(milliseconds=10))
    monkeypatch.setattr(actions, "ReplayControl", impatient)
    await system.dead(2)

    page = await visitor.submit(await visitor.get("preview", action="replay"), canary="1")

    assert "Replayed 0 of 2 dead letters The replay stopped: no relay" in page.text
    assert not await audited(system)


async def test_an_invalid_canary_changes_nothing(system, visitor):
    await system.dead(2)

    for action, canary in [("replay", "-1"), ("replay", "²"), ("replay", "1.5"), ("discard", "1")]:
        await visitor.submit(await visitor.get("preview", action=action), canary=canary, status=400)

    assert not await audited(system)


async def test_an_operator_pauses_and_resumes_a_consumer(system, visitor, monkeypatch):
    monkeypatch.setattr("postroom.operations.status.history._REUSE", 0)
    monkeypatch.setattr("postroom.operations.status.history._SHORT_WAIT", 60)
    system.stored()
    form = await visitor.follow(await visitor.get("/"), "Pause")
    assert not await audited(system)

    paused = await visitor.submit(form, reason="bad release")
    overview, reloaded = await visitor.get("/"), await visitor.get(form.response.url)
    await visitor.submit(await visitor.follow(overview, "Resume"))

    assert "Consumer billing is paused" in paused.text
    assert "Consumer billing is paused Paused by web:alice" in reloaded.text
    assert "Consumer billing is not paused" in (await visitor.follow(reloaded, "Resume")).text
    assert "paused by web:alice" in overview.text
    assert "bad release" in (await visitor.get("audit")).text
    assert await audited(system) == [("web:alice", "resume", 1), ("web:alice", "pause", 1)]
    async with visiting(console_of(system.postroom, role="viewer")) as viewer:
        await viewer.submit(form, status=403)
        assert "./pause" not in (await viewer.get("/")).response.text
