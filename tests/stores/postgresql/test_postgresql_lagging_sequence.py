"""A sequence below its rows stops reads and is reported, until `migrate` repairs it."""

import pytest

from postroom import Postroom, Settings
from postroom.errors import SchemaMismatch, StoreError
from postroom.events import Warned
from postroom.message import State
from postroom.operations import Operations
from postroom.store import Query
from postroom.store.outcome import Dead, Settled
from tests.stores.postgresql.fixtures import ids, lease, message, sent
from tests.support.waiting import until

RESTART = "alter sequence postroom_place restart"
OPERATOR = {"limit": 9, "actor": "operator", "dry_run": False}


async def put_at(sandbox, **seqs):
    """Put messages of one key, a second apart, with the sequence set to return these numbers."""
    for name, seq in seqs.items():
        sandbox.clock.advance(1)
        await sandbox.sql("select setval('postroom_place', $1, false)", seq)
        await sandbox.put(message(name))


async def assert_refused(sandbox, store):
    with pytest.raises(SchemaMismatch, match=r"sequence of the outbox.*postroom init"):
        await sandbox.look(store, await lease(store))


@pytest.mark.parametrize("seqs", [{}, {"c": 1, "d": 2}, {"c": 1, "d": 15}], ids=str)
async def test_a_running_store_waits_and_then_reads_in_order(sandbox, seqs):
    store = await sandbox.store()
    await put_at(sandbox, a=10, b=20)
    await sandbox.look(store, await lease(store))
    await sandbox.sql(RESTART)
    await put_at(sandbox, **seqs)
    await assert_refused(sandbox, store)

    await sandbox.stores[0].migrate()
    await sandbox.put(message("last"))

    assert ids(await sandbox.look(store, await lease(store))) == ["a", "b", *seqs, "last"]
    assert await store.server_problems() == []


@pytest.mark.parametrize("evidence", ["refused read", "stored marks"])
async def test_it_is_still_noticed_after_the_sequence_has_caught_up(sandbox, evidence):
    await put_at(sandbox, a=10, b=1)
    if evidence == "refused read":
        await assert_refused(sandbox, sandbox.stores[0])
    else:
        await lease(sandbox.stores[0])
        await sandbox.sql("update postroom_lane set mark = 9")
    await put_at(sandbox, c=11)
    store = await sandbox.store()
    await assert_refused(sandbox, store)

    await store.migrate()

    assert ids(await sandbox.look(store, await lease(store))) == ["a", "b", "c"]


async def test_a_repair_keeps_parked_keys_and_the_first_seq_of_replays(sandbox):
    store = sandbox.stores[0]
    lanes = await lease(store)
    await put_at(sandbox, replayed=10, parked=11)
    replayed, parked = await sandbox.look(store, lanes)
    outcomes = [*sent(replayed), Settled(parked, Dead(error="", blocks=True))]
    await store.settle(lanes, outcomes, keep=True)
    await store.replay(Query(ids=["replayed"], states=[State.SENT]), **OPERATOR)
    await put_at(sandbox, new=1)

    await store.migrate()

    replayed, new = await sandbox.look(store, lanes)
    assert (new.message.id, new.behind) == ("new", True)
    assert await store.first_seqs([replayed.seq, new.seq]) == {replayed.seq: 10}


async def test_a_failed_repair_changes_nothing(sandbox):
    await put_at(sandbox, a=10, b=1)
    store = await sandbox.store(("move-row", "set seq = ", "set seq = 1 / 0 + "))

    with pytest.raises(StoreError, match="22012"):
        await store.migrate()

    await assert_refused(sandbox, store)


async def test_a_sequence_that_was_restarted_above_its_rows_is_correct(sandbox):
    store = sandbox.stores[0]
    await put_at(sandbox, a=10)

    await sandbox.sql(f"{RESTART} 11")

    assert await store.diagnose() == []
    assert ids(await sandbox.look(store, await lease(store))) == ["a"]


async def test_every_sequence_is_reported_at_start_by_status_and_by_doctor(sandbox):
    await put_at(sandbox, a=10, b=1)
    copy = "insert into postroom_{} overriding system value values (1, 0, {})"
    await sandbox.sql(copy.format("audit", "'', '', '', 0, 1"))
    await sandbox.sql(copy.format("failure", "1, '', '', '', ''"))
    settings, events = Settings(store=sandbox.stores[0].url, broker="memory://"), []

    async with Postroom(settings, observers=[events.append]) as app:
        status, report = await Operations(app).status(), await Operations(app).checks()
        assert sum("postroom init" in problem for problem in status.problems) == 3
        assert sum("sequence" in finding.problem for finding in report.findings) == 3
        async with app.running_relay():
            await until(lambda: sum(isinstance(event, Warned) for event in events) == 3)
        await app.store.migrate()

        assert await app.store.diagnose() == []
        assert await app.store.pause("default", actor="operator", reason="")
