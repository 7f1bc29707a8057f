"""A task's `on_failure` hook belongs to its call."""

import asyncio
from datetime import timedelta

import pytest

from postroom import Inbox, Postroom, Query, Settings, State
from postroom.desk.desk import Desk
from postroom.errors import DuplicateRisk, InvalidOperation
from postroom.operations import Operations, ReplayControl, Selection
from postroom.operations.changes.change import reporting_risks
from tests.support.tasks import ONCE, Shop, application, run_all
from tests.tasks.conftest import engine_url

EVERYTHING = Selection()


@pytest.fixture
def app(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    yield from application(f"sqlite:///{tmp_path}/shop.db")


@pytest.fixture
def app_on_each(store_url):
    yield from application(engine_url(store_url))


def without_application():
    return Postroom(Settings(store="sqlite:///shop.db"))


async def replay(app, selection=EVERYTHING, **options):
    async with app:
        change = Operations(app).replay_dead(selection, **options)
        await change.preview()
        return await change.apply(actor="test")


def codes(result):
    return {notice.code for notice in result.warnings}


async def test_a_call_whose_hook_has_run_is_replayed_only_on_request(app_on_each):
    shop = Shop(app_on_each)
    call = shop.order()
    await run_all(shop.app)
    shop.broken.clear()

    with pytest.raises(DuplicateRisk, match=f"on_failure hook has run.*ship {call.id}"):
        await replay(shop.app)
    async with shop.app:
        operations = Operations(shop.app)
        preview = await operations.preview("replay")
        assert "on_failure" in preview.duplicate_risk
        with pytest.raises(DuplicateRisk):
            await operations.apply(preview.token, actor="test")

    assert (await replay(shop.app, allow_duplicates=True)).count == 1
    assert await run_all(shop.app) == []
    assert [action for action, _ in shop.effects] == ["refund", "ship"]


async def test_the_guard_needs_neither_the_application_nor_a_record_of_the_hook(app):
    shop = Shop(app)
    shop.order()
    await run_all(app)
    shop.execute("delete from postroom_inbox")
    shop.execute("delete from postroom_failure")
    shop.execute("delete from postroom_worker")

    with pytest.raises(DuplicateRisk, match="on_failure"):
        await replay(without_application())


@pytest.mark.parametrize("is_old", [False, True])
async def test_a_call_whose_hook_waits_is_guarded(app, is_old):
    shop = Shop(app)
    shop.broken.add("refund")
    shop.order()
    await run_all(app)
    await replay(app, Selection(type="postroom:tasks:ship:failed"))
    if is_old:
        shop.as_in_release_0_4()

    with pytest.raises(DuplicateRisk, match="is about to"):
        await replay(without_application())


async def test_a_call_that_died_in_release_0_4_is_guarded_as_far_as_its_hook_is_known(app):
    shop = Shop(app)
    shop.order()
    await run_all(app)
    shop.as_in_release_0_4()

    with pytest.raises(DuplicateRisk, match="has probably run"):
        await replay(app)
    assert "hook_unknown" in codes(await replay(without_application()))


async def test_a_call_without_a_hook_is_replayed_without_a_warning(app):
    @app.task(retry=ONCE)
    def index():
        raise RuntimeError

    with app.begin() as session:
        index.defer(session)
    await run_all(app)

    assert not (await replay(app)).warnings


@pytest.mark.parametrize("how", ["all", "by id", "by token", "paced", "old"])
async def test_a_replayed_call_drops_its_dead_hook(app, how):
    shop = Shop(app)
    shop.broken.add("refund")
    call = shop.order()
    assert len(await run_all(app)) == 2
    shop.broken.clear()
    if how == "old":
        shop.as_in_release_0_4()

    if how == "by token":
        async with app:
            result = await Operations(app).preview("replay")
            await Operations(app).apply(result.token, actor="test")
    elif how == "paced":
        async with app, app.running_consumer(app.consumers[0]):
            change = Operations(app).replay_dead(EVERYTHING, control=ReplayControl(canary=1))
            result = await change.apply(actor="test")
    else:
        selection = Selection(ids=[call.id]) if how == "by id" else EVERYTHING
        result = await replay(without_application(), selection)

    assert "hook_dropped" in codes(result)
    assert await run_all(app) == []
    assert shop.effects == [("ship", "ada@example.com")]


async def test_a_dead_hook_is_guarded_after_its_call_was_replayed_without_guards(app):
    shop = Shop(app)
    shop.broken.add("refund")
    call = shop.order()
    await run_all(app)
    async with app:
        await Desk(app.store).replay(Query(ids=[call.id]))

    with pytest.raises(DuplicateRisk, match="the call was replayed"):
        await replay(app)
    shop.broken.clear()
    await run_all(app)
    assert "call_gone" in codes(await replay(app))


def test_a_hook_that_a_failover_repeats_has_the_same_idempotency_key(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    keys = []
    for name in ("primary", "standby"):
        for app in application(f"sqlite:///{tmp_path}/{name}.db"):
            shop = Shop(app)
            shop.order()
            shop.execute("update postroom_outbox set id = 'the call'")
            asyncio.run(run_all(app))
            keys += [context.idempotency_key("refund") for context in shop.refunds]

    assert len(keys) == 2
    assert keys[0] == keys[1]


@pytest.mark.soak_except("sqlite")
async def test_a_call_that_dies_again_runs_its_hook_again_with_another_key(app_on_each):
    shop = Shop(app_on_each)
    shop.order()

    for _ in range(3):
        await run_all(shop.app)
        await replay(shop.app, allow_duplicates=True)

    assert len({context.idempotency_key("refund") for context in shop.refunds}) == 3


async def test_the_hooks_of_a_task_without_an_inbox_differ_in_their_keys_too(app):
    shop = Shop(app, inbox=False)
    shop.order()

    for _ in range(2):
        await run_all(app)
        await replay(app, allow_duplicates=True)

    assert len({context.idempotency_key("refund") for context in shop.refunds}) == 2


async def test_a_hook_has_the_headers_of_its_call(app):
    shop = Shop(app)
    call = shop.order(headers={"tenant": "acme", "correlation-id": "request-1"})

    await run_all(app)

    (context,) = shop.refunds
    assert context.message.headers.items() >= {**call.headers, "causation-id": call.id}.items()


@pytest.mark.parametrize("has_committed", [False, True])
async def test_an_expired_call_runs_its_hook_unless_it_has_taken_effect(app, has_committed):
    shop = Shop(app)
    shop.broken.clear()
    call = shop.order()
    shop.order("bob@example.com")
    shop.execute("update postroom_outbox set expires_at = 1 where id = :id", id=call.id)
    if has_committed:
        with app.begin() as session:
            Inbox(app.store, "tasks").first(session, call.id)

    rows = await run_all(app)

    refunds = [] if has_committed else [("refund", "ada@example.com")]
    assert sorted(shop.effects) == [*refunds, ("ship", "bob@example.com")]
    assert [row.error.splitlines()[0] for row in rows] == ["expired while it waited"] * len(refunds)


async def erase(app, key="ada@example.com", **options):
    async with app:
        return await Operations(app).erase(key, **options).apply(actor="test")


@pytest.mark.soak_except("sqlite", "both")
@pytest.mark.parametrize("link", ["both", "key", "call"])
async def test_an_erasure_reaches_the_hook_and_its_failures(app_on_each, link):
    shop = Shop(app_on_each)
    shop.broken.add("refund")
    call = shop.order()
    shop.order("bob@example.com")
    await run_all(shop.app)
    async with shop.app:
        (hook,) = [
            row for row in await shop.app.store.find(Query(), limit=100) if is_hook_of(row, call)
        ]
        if link == "key":
            await Desk(shop.app.store).discard(Query(ids=[call.id]))
    if link == "call":
        shop.as_in_release_0_4()
        shop.execute("update postroom_outbox set headers = replace(headers, 'task-key', 'other')")

    result = await erase(shop.app, unsent="discard")

    assert result.complete
    async with shop.app:
        rows = await shop.app.store.find(Query(), limit=100)
        assert not await shop.app.store.failures(hook.message.id)
    assert [b"bob" in row.message.payload for row in rows] == [True, True]


def is_hook_of(row, call):
    return row.message.headers.get("causation-id") == call.id


async def test_an_erasure_asks_before_it_discards_a_waiting_hook(app):
    shop = Shop(app)
    shop.broken.add("refund")
    shop.order()
    await run_all(app)
    await replay(app, Selection(type="postroom:tasks:ship:failed"))

    with pytest.raises(InvalidOperation, match="2 unsent or unhandled"):
        await erase(app)
    assert (await erase(app, unsent="discard")).complete
    assert await run_all(app) == []


async def test_a_discard_names_the_hook_that_keeps_the_arguments(app):
    shop = Shop(app)
    shop.broken.add("refund")
    call = shop.order()
    _, hook = await run_all(app)

    async with app:
        operations = Operations(app)
        (warning,) = (await operations.discard_dead(Selection(ids=[call.id])).preview()).warnings
        both = await operations.preview("discard")

    assert hook.message.id in warning.message
    assert "hook_left" not in codes(both)


async def test_a_replay_leaves_out_an_expired_call(app):
    shop = Shop(app)
    shop.order(expires_in=0.000001)
    await run_all(app)

    result = await replay(app, allow_duplicates=True)

    assert (result.count, codes(result)) == (0, {"expired"})


async def test_a_reprocess_leaves_out_an_expired_call(app):
    shop = Shop(app)
    expired, lasting = shop.order(expires_in=0.000001), shop.order("bob@example.com")
    shop.execute("update postroom_outbox set state = 'sent', settled_at = created_at")

    async with app:
        selection = Selection(consumer="tasks", ids=[expired.id, lasting.id])
        change = Operations(app).reprocess(selection, limit=1)
        await change.preview()
        result = await change.apply(actor="test")
        ready = await app.store.find(Query(states=[State.READY]), limit=2)

    assert [row.message.id for row in ready] == [lasting.id]
    assert "expired" in codes(result)


async def test_a_replay_of_many_calls_leaves_out_those_whose_hooks_have_run(app):
    shop = Shop(app)
    refunded = shop.order()
    await run_all(app)
    shop.broken.add("refund")
    unrefunded = shop.order("bob@example.com")
    await run_all(app)
    shop.broken.clear()
    async with app:
        preview = await Operations(app).preview("replay")
        forced = await Operations(app).replay_dead(EVERYTHING, allow_duplicates=True).preview()
        assert (await reporting_risks(Operations(app).replay_dead(EVERYTHING)).preview()).count == 1
    with pytest.raises(DuplicateRisk):
        await replay(app, Selection(ids=[refunded.id, unrefunded.id]))

    assert "hook_skipped" in codes(await replay(app))

    assert ([call.id for call in preview.messages], forced.count) == ([unrefunded.id], 2)
    assert [row.message.id for row in await run_all(app)] == [refunded.id]
    assert shop.effects == [("refund", "ada@example.com"), ("ship", "bob@example.com")]


async def test_a_replay_by_type_warns_of_an_earlier_dead_call_of_its_key(app):
    book, ship = (app.task(name=name, retry=ONCE)(lambda: 1 / 0) for name in ("book", "ship"))
    with app.begin() as session:
        book.using(key="order-1").defer(session)
        ship.using(key="order-1").defer(session)
    await run_all(app, until_only=(State.DEAD, State.HELD))
    async with app:
        await Operations(app).release(Selection(key="order-1")).apply(actor="test")
    await run_all(app)

    async with app:
        first = await Operations(app).replay_dead(Selection(type="book")).preview()
        second = await Operations(app).replay_dead(Selection(type="ship")).preview()

    assert codes(second) - codes(first) == {"overtakes_dead"}


async def test_a_canary_names_an_operators_pause(app):
    Shop(app).order()
    await run_all(app)
    async with app:
        await Operations(app).pause(consumer="tasks", actor="test")
    control = ReplayControl(canary=1, timeout=timedelta(milliseconds=1))

    result = await replay(app, control=control, allow_duplicates=True)

    assert result.count == 0
    assert "postroom resume" in result.progress.detail


async def test_the_hooks_of_expired_calls_do_not_use_up_the_rate(app):
    object.__setattr__(app.consumers[0], "rate_limit", "1/m")
    shop = Shop(app)
    for customer in "abcd":
        shop.order(customer, expires_in=0.000001)

    await run_all(app)

    assert len(shop.refunds) == 4
