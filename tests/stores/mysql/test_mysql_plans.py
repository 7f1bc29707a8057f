"""The work of a relay's queries does not grow with the outbox, whatever its statistics say."""

from datetime import timedelta

import pytest

from postroom._internal.clock import to_micros
from postroom.message import State
from postroom.store import Query
from postroom.testing.conformance.stage import dead, message, retry, sent
from tests.stores.mysql.fixtures import BOTH, script, stage_on
from tests.support.mysql import database
from tests.support.mysql_plans import NUMBERS, rows_read

ROWS = 5_000
"""Rows in each state."""


def fill(url, now):
    """Put many rows of every state into two lanes, and many inbox rows."""
    columns = {
        "sent": f"0, null, {now} + n, 'hot'",
        "dead": f"0, null, {now} + n, 'hot'",
        "waiting": f"0, {now} + 1000000000 + n, 0, null",
        "scheduled": f"0, {now} + 1000000000 + n, 0, null",
        "held": "1, null, 0, 'parked'",
        "ready": "0, null, 0, 'hot'",
    }
    insert = (
        "insert into postroom_outbox "
        "(id, lane, type, topic, payload, state, blocks, due_at, settled_at, `key`) "
    )
    # The held rows follow a parked head, and that follows a ready row.
    parked = (
        f"{insert} values ('before', 0, '', '', '', 'ready', 0, null, 0, 'parked'), "
        f"('parked', 0, '', '', '', 'dead', 1, null, {now}, 'parked');"
    )
    script(
        url,
        parked
        + "".join(
            f"{insert} select concat('{state}', n), mod(n, 2), '', '', '', '{state}', {values} "
            f"from {NUMBERS} where n < {ROWS};"
            for state, values in columns.items()
        )
        + "insert into postroom_inbox (message_key, consumer, message_id, handled_at) "
        f"select unhex(sha2(n, 256)), 'shipping', n, {now} + n from {NUMBERS};",
    )


@pytest.mark.parametrize("analyzed", [False, pytest.param(True, marks=pytest.mark.soak)])
@pytest.mark.parametrize("server", BOTH)
async def test_no_step_reads_a_whole_state(server, analyzed):  # noqa: PLR0915 - one per query
    with database(server.url) as url:
        async with stage_on(url, connections=1, timeouts=None) as stage:
            store, now = stage.store, stage.clock.now()
            await store.migrate()
            lanes = await stage.lease()
            script(url, "alter table postroom_outbox stats_persistent = 1, stats_auto_recalc = 0")
            fill(url, to_micros(now))
            await stage.put(message("due", deliver_at=now + timedelta(seconds=1)))
            script(url, "analyze table postroom_inbox" + ", postroom_outbox" * analyzed)
            work = {}

            async def measured(name, step):
                before = await rows_read(store)
                result = await step
                work[name] = await rows_read(store) - before
                return result

            before, first, second, *rest = await measured("read", stage.read(lanes, limit=20))
            await measured("settle", stage.settle(lanes, sent(before), retry(first), dead(second)))
            await measured("read behind", stage.read(lanes, limit=20))
            await measured("hold", store.hold(lanes, rest))
            stage.clock.advance(1)
            swept = await measured("sweep", store.sweep(lanes, limit=20, orphans=False))
            await measured("release", stage.settle(lanes, sent(first)))
            await measured("orphans", store.sweep(lanes, limit=20, orphans=True))
            await measured("poll", store._poll())
            await measured("lease", stage.lease())
            await measured("find", store.find(Query(ids=["sent7"]), limit=20))
            await measured("find key", store.find(Query(states=[State.HELD], key="x"), limit=20))
            await measured("search key", store.search(Query(key="rare"), limit=20))
            await measured("newest", store.search(Query(states=[State.READY], key="x"), limit=20))
            await measured("seq before", store.seq_before(now + timedelta(milliseconds=2)))
            await measured("seq at", store.seq_at(now + timedelta(seconds=1)))
            await measured("last row", store.search_range(Query(), limit=1))
            rare = Query(states=[State.SENT], type="rare", after_seq=2000)
            await measured("seq range", store.search_range(rare, limit=20, before_seq=2030))
            await measured("id range", store.search_range(rare, limit=20, id_range=("due", "e")))
            await measured("inboxes", store.inboxes(window=timedelta(milliseconds=1)))
            await measured("handled", store.handled("7"))
            later, step = now + timedelta(seconds=1), timedelta(seconds=5)
            await measured("activity", store.activity(since=later, until=later + step, step=step))
            await measured("held behind", store.held_behind([second.seq]))
            cutoff = now + timedelta(microseconds=50)
            pruned = await measured(
                "prune",
                store.prune(
                    sent_before=cutoff, inbox_before=cutoff, limit=20, actor="", dry_run=False
                ),
            )
            script(url, "delete from postroom_outbox where state = 'dead' and lane = 1")
            await measured("dead", store.find(Query(states=[State.DEAD]), limit=20))
            await measured("dead seqs", store.dead_checksums(times=True))
            await measured("dead rows", store.dead_rows(0, 2**40))
            await measured("heads", store.blocked_heads(Query(), limit=20))
            await measured("scheduled", store.next_scheduled(Query(), limit=20))

    # Each of these reads the rows of its states, and no others.
    for name in ("dead seqs", "dead rows", "scheduled"):
        assert work.pop(name) < ROWS * 1.5, name
    assert work.pop("heads") < ROWS * 3.5
    # All dead rows are sorted, but the sent rows before them are not read.
    assert work.pop("dead") < ROWS * 1.5
    assert (swept.due, swept.scheduled, pruned) == (1, 1, (51, 50))
    assert [f"{name}: {count}" for name, count in work.items() if count > ROWS // 4] == []
