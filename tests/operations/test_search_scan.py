"""Quick and complete searches, compared with a scan of all rows."""

import json
from contextlib import ExitStack
from datetime import UTC, datetime, timedelta
from random import Random

import pytest

from postroom import Postroom, Query, Settings, State
from postroom._internal.clock import to_micros
from postroom.drivers import open_store
from postroom.message import made_at
from postroom.operations import Operations, Search
from postroom.stores.sqlite import SqliteStore
from tests.support import mysql, postgresql
from tests.support.servers import mysql_servers, needed, postgresql_servers

START = datetime(2025, 1, 1, tzinfo=UTC)
MINUTE = timedelta(minutes=1)
ROWS = 300


@pytest.fixture(autouse=True)
def small_ranges(monkeypatch):
    monkeypatch.setattr("postroom.operations.search_scan._STEP", 40)
    monkeypatch.setattr("postroom.operations.search_scan._NEAR", 3)


@pytest.fixture(
    params=[
        "sqlite",
        *needed(postgresql_servers(), "PostgreSQL"),
        *needed(mysql_servers(), "MySQL"),
    ]
)
async def postroom(request, tmp_path):
    with ExitStack() as stack:
        url = f"sqlite:///{tmp_path}/outbox.db"
        if (server := request.param) != "sqlite":
            support = postgresql if server.url.startswith("postgres") else mysql
            url = stack.enter_context(support.database(server.url))
        store = open_store(url)
        await store.open()
        await store.migrate()
        async with Postroom(Settings(broker="memory:"), store=store, observers=()) as opened:
            yield opened
        await store.close()


def at(minute):
    return START + minute * MINUTE


def uuid_of(minute, seq):
    digits = f"{to_micros(at(minute)) // 1000:012x}"
    return f"{digits[:8]}-{digits[8:]}-7000-8000-{seq:012x}"


def row(seq, put, settled, *, custom_id=False, state="sent", headers=None):
    message_id = f"custom-{seq}" if custom_id else uuid_of(put, seq)
    times = to_micros(at(put)), to_micros(at(settled))
    return seq, message_id, state, *times, f"type-{seq % 7}", json.dumps(headers or {})


async def insert(store, rows):
    columns = "seq, id, state, created_at, settled_at, type, headers"
    columns += ", route, lane, topic, content_type, payload"
    values = ", ".join(repr((*fields, "default", 0, "t", "x", "")) for fields in rows)
    if isinstance(store, SqliteStore):
        values = values.replace("'')", "x'')")  # the payload must be a blob
    sql = f"insert into postroom_outbox ({columns}) values {values};\n"  # noqa: S608
    await store._dialect.write(lambda tx: tx.script(sql))


def history(random):
    """Yield a row a minute, with a pruned gap, and a clock that jumps back and forth."""
    for number in range(1, ROWS):
        now = number + (-90 if 200 < number < 215 else 200 if 30 < number < 40 else 0)
        on_time = now, now  # as are all rows of an external route
        late_commit, renumbered = (now, now + random.randrange(90)), (random.randrange(now), now)
        sent_by_a_slow_clock = now, now - 4
        times = random.choice([on_time, on_time, late_commit, renumbered, sent_by_a_slow_clock])
        yield row(
            number + 10**9 * (number > 150),
            *times,
            custom_id=random.random() < 0.3,
            state="dead" if random.random() < 0.1 else "sent",
            headers={"correlation-id": random.choice(["c1", "c10", "a b"])},
        )


def matches(search, entry):
    message = entry.message
    return (
        search.correlation_id in {None, message.headers["correlation-id"], message.id}
        and search.type in {None, message.type}
        and entry.state in (search.states or list(State))
        and (search.since or at(-1)) <= entry.created_at < (search.until or at(999))
    )


async def all_pages(operations, search, *, quick):
    entries, codes, cursor = [], set(), None
    while True:
        page = await operations.find(search, limit=12, cursor=cursor, quick=quick)
        notices = {notice.code for notice in page.warnings}
        entries, codes, cursor = [*entries, *page.entries], codes | notices, page.next_cursor
        if cursor is None:
            return entries, codes
        assert len(page.entries) == 12 or "search_paused" in notices


@pytest.mark.soak
@pytest.mark.parametrize("seed", [0, 1])
async def test_no_match_is_left_out_without_a_notice(postroom, monkeypatch, seed):
    monkeypatch.setattr("postroom.operations.search._QUICK_SECONDS", 60 * (seed % 2))
    random, operations, seen = Random(seed), Operations(postroom), set()  # noqa: S311
    await insert(postroom.store, history(random))
    rows = (await postroom.store.find(Query(), limit=ROWS))[::-1]
    searches = [
        Search(since=at(105), until=at(120)),
        Search(until=at(20), states=[State.SENT]),
        Search(correlation_id=rows[200].message.id),
    ]
    searches += [
        Search(
            since=at(since),
            until=random.choice([None, at(since + 20)]),
            type=random.choice([None, "type-1"]),
            states=random.choice([(), [State.SENT, State.DEAD]]),
            correlation_id=random.choice([None, "c1", "a b"]),
        )
        for since in random.sample(range(ROWS), 25 if seed else 2)
    ]

    for search in searches:
        expected = [entry for entry in rows if matches(search, entry)]
        assert await all_pages(operations, search, quick=False) == (expected, set())
        entries, codes = await all_pages(operations, search, quick=True)
        if "search_bounded" in codes:
            expected = [
                entry for entry in expected if made_at(entry.message.id) or entry in entries
            ]
        assert entries == expected, search
        seen |= codes
    assert seen == {"search_bounded", "search_paused"}


async def test_a_quick_timeline_says_when_it_left_out_rows(postroom):
    causes = {11: 10, 200: 10, 298: 280}
    headers = {seq: {"causation-id": uuid_of(cause, cause)} for seq, cause in causes.items()}
    await insert(postroom.store, (row(n, n, n, headers=headers.get(n)) for n in range(1, ROWS)))

    async def caused(seq, *, quick):
        timeline = await Operations(postroom).timeline(uuid_of(seq, seq), quick=quick)
        seqs = [int(step.related_id[-12:], 16) for step in timeline.steps if step.related_id]
        return seqs, "search_bounded" in {notice.code for notice in timeline.warnings}

    assert await caused(10, quick=True) == ([11], True)
    assert await caused(10, quick=False) == ([11, 200], False)
    assert await caused(280, quick=True) == ([298], False)
