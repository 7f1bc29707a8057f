"""How SQLite looks things up in 50,000 rows: an index that is lost is a test that fails."""

import re
import sqlite3
from collections.abc import Callable, Iterator
from contextlib import closing
from datetime import timedelta
from pathlib import Path
from shutil import copyfile

import pytest

from postroom.message import Message, State
from postroom.store import Query
from postroom.store.lane import lane_of
from postroom.store.outcome import Retry, Sent, Settled
from postroom.stores.sql.admin import filtered
from postroom.stores.sql.queries import load_queries
from postroom.stores.sqlite import SqliteStore

Put = Callable[..., None]

ROWS = 50_000
SECOND = timedelta(seconds=1)
SQL = load_queries("postroom.stores.sqlite", "postroom_")

BY_SEQ = "entry USING INTEGER PRIMARY KEY (rowid=?)"
THE_ROW = "postroom_outbox USING INTEGER PRIMARY KEY (rowid=?)"
STORED = "INDEX postroom_outbox_stored (route=? AND key=? AND <expr>=?)"
BY_ID = "postroom_outbox USING INDEX sqlite_autoindex_postroom_outbox_1 (id=?)"
OF_KEY = "COVERING INDEX postroom_outbox_blockers (route=? AND key=?)"
PLANS = {
    "cancel": [BY_ID],
    "move": [BY_ID],
    "overdue": [BY_ID, BY_ID],
    "mark-behind": [STORED],
    "stored-first": [STORED],
    "unblocked": ["postroom_schema", STORED],
    "has-epoch": ["PRIMARY KEY (route=? AND number=?)"],
    "bucket": ["PRIMARY KEY (consumer=?)"],
    "set-bucket": ["PRIMARY KEY (consumer=?)"],
    "marked-among": ["PRIMARY KEY (consumer=? AND message_key=?)"],
    "sent-rows": ["INTEGER PRIMARY KEY (rowid>?)"],
    "new-rows": ["PRIMARY KEY (rowid>? AND rowid<?)", BY_SEQ, "SEARCH postroom_outbox"],
    "keyed-among": [BY_SEQ],
    "headers-among": [BY_SEQ],
    "set-headers": [THE_ROW],
    "still-handed-over": ["(id=? AND route=?)"],
    "row-owners": ["PRIMARY KEY (rowid=?)", "PRIMARY KEY (route=? AND number=?)"],
    "set-waiting": ["PRIMARY KEY (rowid=?)"],
    "reidentify": ["PRIMARY KEY (rowid=?)"],
    "reidentify-dead": ["PRIMARY KEY (rowid=?)"],
    "make-due": ["PRIMARY KEY (rowid=?)"],
    "unschedule": ["PRIMARY KEY (rowid=?)"],
    "set-dead": ["PRIMARY KEY (rowid=?)"],
    "set-sent": ["PRIMARY KEY (rowid=?)"],
    "delete-row": ["PRIMARY KEY (rowid=?)"],
    "has-row": ["(id=? AND route=?)"],
    "seqs-of-ids": ["INDEX sqlite_autoindex_postroom_outbox_1 (id=?)"],
    "positions-among": [BY_SEQ],
    "delete-positions": [BY_SEQ],
    "prune-rows": [BY_SEQ],
    "hurry": [STORED],
    "keep": ["postroom_inbox USING PRIMARY KEY (consumer=? AND message_key=?)"],
    "advance-by-one": ["postroom_version USING PRIMARY KEY (consumer=? AND key_hash=?)"],
    "passed": ["postroom_version USING PRIMARY KEY (consumer=? AND key_hash=?)"],
    "lock-version": ["postroom_version USING PRIMARY KEY (consumer=? AND key_hash=?)"],
    "set-version": ["postroom_version USING PRIMARY KEY (consumer=? AND key_hash=?)"],
    "lock-stored": [BY_SEQ],
    "delete-mark": ["PRIMARY KEY (consumer=? AND message_key=?)"],
    "unmark": ["PRIMARY KEY (consumer=? AND message_key=?)"],
    "started": ["PRIMARY KEY (consumer=? AND message_key=?)"],
    "delete-start": ["PRIMARY KEY (consumer=? AND message_key=?)"],
    "fence": ["lane USING PRIMARY KEY (route=? AND number=?)"],
    "lanes-with-ready": ["COVERING INDEX postroom_outbox_ready (route=? AND lane=?)"],
    "ready-seqs": ["COVERING INDEX postroom_outbox_ready (route=? AND lane=? AND seq>?)"],
    "ready-rows": [BY_SEQ, "COVERING INDEX postroom_outbox_blockers (route=? AND key=? AND seq<?)"],
    "still-ready": [BY_SEQ, OF_KEY],
    "delete": [THE_ROW],
    "sent": [THE_ROW],
    "retry": [THE_ROW],
    "dead": [THE_ROW],
    "dead-page": ["INDEX postroom_outbox_dead (seq>?)"],
    "delete-dead": [THE_ROW],
    "hold": [THE_ROW],
    "ready": [THE_ROW],
    "renumber": [THE_ROW],
    "place": [THE_ROW],
    "unblock": [THE_ROW],
    "blockers": [OF_KEY, OF_KEY],
    "follows-ready": ["INDEX postroom_outbox_ready (route=? AND lane=? AND seq<?)", OF_KEY],
    "look": ["postroom_outbox_due", "postroom_outbox_blockers", "postroom_outbox_dead"],
    "lock-due": [BY_SEQ],
    "first-due": ["COVERING INDEX postroom_outbox_due (route=? AND lane=?"],
    "last-handled": ["COVERING INDEX postroom_inbox_handled (consumer=?)"],
    "due-rows": [
        "COVERING INDEX postroom_outbox_due_order (state=? AND route=? AND lane=? AND due_at"
    ],
    "expired-parked": ["INDEX postroom_outbox_parked (route=? AND lane=? AND expires_at"],
    "blocked-keys": [
        *["COVERING INDEX postroom_outbox_blockers (route=? AND key>?)"] * 2,
        BY_SEQ,
        OF_KEY,
    ],
    "count-rows": [
        "COVERING INDEX postroom_outbox_ready",
        "COVERING INDEX postroom_outbox_blockers",
        "COVERING INDEX postroom_outbox_due",
        "COVERING INDEX postroom_outbox_dead",
    ],
    "count-sent": ["COVERING INDEX postroom_outbox_sent"],
    "due-since": [
        THE_ROW,
        "COVERING INDEX postroom_outbox_ready",
        "COVERING INDEX postroom_outbox_blockers",
        *["COVERING INDEX postroom_outbox_due"] * 2,
    ],
    "dead-since": ["INDEX postroom_outbox_dead"],
    "count-blocked": ["COVERING INDEX postroom_outbox_blockers"],
    "replay-in-place": [THE_ROW],
    "replay-at-end": [THE_ROW],
    "count-sent-before": ["COVERING INDEX postroom_outbox_sent (settled_at<?)"],
    "prune-sent": [THE_ROW, "COVERING INDEX postroom_outbox_sent (settled_at<?)"],
    "inboxes": [
        "COVERING INDEX postroom_inbox_handled",
        "COVERING INDEX postroom_inbox_handled (consumer>?)",
    ],
    "old-before": ["COVERING INDEX postroom_inbox_handled (consumer=? AND handled_at<?)"] * 2,
    "count-inbox-before": ["COVERING INDEX postroom_inbox_handled (consumer=? AND handled_at<?)"],
    "prune-inbox": [
        "PRIMARY KEY (consumer=? AND message_key=?)",
        "COVERING INDEX postroom_inbox_handled (consumer=? AND handled_at<?)",
    ],
    "prune-starts": [
        "PRIMARY KEY (consumer=? AND message_key=?)",
        "COVERING INDEX postroom_start_started (started_at>? AND started_at<?)",
    ],
    "prune-versions": [
        "PRIMARY KEY (consumer=? AND key_hash=?)",
        "INDEX postroom_version_changed (changed_at>? AND changed_at<?)",
    ],
    "first-prune-starts": ["INDEX postroom_start_started (started_at>? AND started_at<?)"],
    "first-prune-versions": ["INDEX postroom_version_changed (changed_at>? AND changed_at<?)"],
    "consumers-with-state": ["postroom_version_changed", "postroom_start_started"],
    "last-version-change": ["INDEX postroom_version_changed (changed_at<?)"],
    "sent-during": ["postroom_outbox_sent (settled_at>? AND settled_at<?)"],
    "retention": ["PRIMARY KEY (consumer=?)"],
    "key-range": ["INDEX postroom_outbox_sent_key (<expr><?)"],
    "handled-by": [
        "COVERING INDEX postroom_inbox_handled",
        "COVERING INDEX postroom_inbox_handled (consumer>?)",
        "PRIMARY KEY (consumer=? AND message_key=?)",
    ],
    "failures": ["INDEX postroom_failure_message (message_key=?)"],
    "trim-failures": ["PRIMARY KEY (rowid=?)", "INDEX postroom_failure_message (message_key=?)"],
    "assign-claim": ["PRIMARY KEY (digest=?)"],
    "free-claims": ["INDEX postroom_unique_message (message_key=?)", "(id=?)"],
    "unclaim": ["PRIMARY KEY (digest=?)"],
    "prune-claims": ["PRIMARY KEY (digest=?)", "INDEX postroom_unique_expiry (expires_at<?)"],
    "join-call": ["(id=? AND route=?)", "PRIMARY KEY (digest=?)"],
    "schedule-call": ["(id=? AND route=?)"],
    "prune-debounces": ["PRIMARY KEY (digest=?)", "INDEX postroom_debounce_expiry (expires_at<?)"],
    "prune-failures": ["PRIMARY KEY (rowid=?)", "INDEX postroom_failure_failed (failed_at<?)"],
}
PRUNED_BY_TWO_COLUMNS = {"prune-inbox", "prune-starts", "prune-versions"}
AGES = {"due-since", "dead-since"}
"""Like the counts, these read a whole index of unsent or dead rows."""
FOUND = {
    State.SCHEDULED: "INDEX postroom_outbox_due",
    State.WAITING: "INDEX postroom_outbox_due",
    State.HELD: "INDEX postroom_outbox_blockers",
    State.DEAD: "INDEX postroom_outbox_dead",
}


@pytest.fixture(scope="module")
def filled(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Return a file with rows of every state."""
    path = tmp_path_factory.mktemp("plans") / "store.db"
    with closing(sqlite3.connect(path)) as connection:
        connection.executescript(SqliteStore(path).schema())
        connection.executemany(
            """insert into postroom_outbox
               (id, route, lane, state, created_at, key, type, topic, content_type, payload)
               values (?, 'default', ?, 'ready', 1, ?, 't', 't', 'x', x'00')""",
            [(f"{n}", lane_of(f"key-{n % 5_000}", ""), f"key-{n % 5_000}") for n in range(ROWS)],
        )
        connection.executescript(
            """
            update postroom_outbox set state = 'sent', settled_at = seq where seq <= 20000;
            update postroom_outbox set state = 'held', blocks = 1 where seq between 20001 and 25000;
            update postroom_outbox set state = 'waiting', blocks = 1, due_at = 9
                where seq between 25001 and 25500;
            update postroom_outbox set state = 'scheduled', due_at = 9
                where seq between 25501 and 26000;
            update postroom_outbox set state = 'dead', blocks = seq % 2, expires_at = seq
                where seq between 26001 and 27000;
            insert into postroom_inbox
                select 'c', cast(id as blob), id, seq from postroom_outbox where seq < 10000;
            """
        )
        connection.commit()
    return path


@pytest.fixture(scope="module")
def analyzed(filled: Path) -> Path:
    path = copyfile(filled, filled.with_name("analyzed.db"))
    with closing(sqlite3.connect(path)) as connection:
        connection.execute("analyze")
    return path


@pytest.fixture(params=["filled", "analyzed"], ids=["without statistics", "with statistics"])
def connection(request: pytest.FixtureRequest) -> Iterator[sqlite3.Connection]:
    """A read-only connection; the plans must be the same with and without statistics."""
    with closing(sqlite3.connect(request.getfixturevalue(request.param))) as connection:
        connection.execute("pragma query_only = on")
        yield connection


def plan(connection: sqlite3.Connection, sql: str) -> list[str]:
    """Return the steps that touch our tables."""
    named = dict.fromkeys(re.findall(r":(\w+)", sql), "1")
    values = named or ("1",) * sql.count("?")
    steps = [row[3] for row in connection.execute(f"explain query plan {sql}", values)]
    # Before 3.36, a step has the word TABLE, and the table's name before its alias.
    steps = [re.sub(r" TABLE (\w+ AS )?", " ", step) for step in steps]
    return [
        step
        for step in steps
        if re.match(r"(SCAN|SEARCH) (postroom_|entry|earl|lane|blocker)", step)
    ]


@pytest.mark.parametrize("name", PLANS)
def test_the_relays_queries_use_their_indexes(connection: sqlite3.Connection, name: str) -> None:
    if name in PRUNED_BY_TWO_COLUMNS and sqlite3.sqlite_version_info < (3, 40):
        pytest.skip("a documented limit: an old SQLite searches only by the key's first column")

    steps = plan(connection, SQL[name])

    assert len(steps) == len(PLANS[name])
    for step, expected in zip(steps, PLANS[name], strict=True):
        assert expected in step
        assert name.startswith("count-") or name in {*AGES, "look"} or step.startswith("SEARCH")


def test_no_query_of_the_relay_is_left_out() -> None:
    """What is not in the table of plans reads small tables, or is a person's."""
    others = {
        *("ordered-columns", "ordered-rows", "ordered-page", "unused-positions"),
        "add-positions",
        *("recorded-server", "add-server", "change-server", "server-records"),
        *("was-server", "rename-server"),
        "claim",
        *("assign-call", "queued-after"),
        *("schedules", "has-schedule", "add-schedule", "change-schedule"),
        *("store-time", "not-blocking", "workers"),
        *("as-waiting", "reasons-among", "add-worker", "change-worker", "delete-worker"),
        *("cancels", "add-cancel", "delete-cancel", "delete-cancels"),
        *("highest-outbox", "highest-failure", "highest-audit"),
        *("archived", "erase-detail", "erase-error", "erase-failure"),
        *("erase-inbox-id", "erase-start-id", "erase-version-key", "errors-like"),
        *("failure-numbers", "failures-like", "first-sent-since"),
        *("first-seq", "id-like", "inbox-ids", "key-column"),
        *("lock-bucket", "not-gapless", "note", "pause", "readable-versions"),
        *("records-after", "restore", "resume", "start-ids"),
        *("last-sent-before", "seq-before", "seq-at", "unsent-routes"),
        *("insert", "mark", "tables", "versions", "migrated", "renew", "relays", "suspect"),
        *(
            "delete-relay",
            "lanes",
            "lanes-to-balance",
            "extend-lease",
            "end-of-outbox",
            "new-lane",
            "pass-lane",
            "give-lane",
            "leave-lanes",
            "reserve-seqs",
        ),
        *(
            "last-seq",
            "count-inbox",
            "count-lanes",
            "find",
            "match",
            "columns",
            "page",
            "now",
            "blocks",
        ),
        *("record", "record-more", "records", "start", "advance", "here", "restore-sequence"),
        *("newest", "newest-sorted"),
        *("record-failure", "alembic"),
        *("set-error", "no-error", "as-replayed", "retain", "of-consumer"),
        # Searches and lists: test_search.py checks that they do not read the sent rows.
        *("newest-dead", "last-seq-before", "count-sent-since", "audit-version", "by-state"),
        *("activity-sent", "activity-handled", "activity-failed", "divided-by", "start-of-error"),
        *("dead-time", "dead-seqs", "dead-times", "dead-in-range", "dead-rows", "dead-columns"),
        *("due-places", "dead-places", "first-waiting", "first-parked", "first-scheduled"),
        *("types", "held-types", "unordered"),
        # Tables with a few rows.
        *(
            form.format(table)
            for table in ("consumer", "subscription", "move")
            for form in ("{}-records", "{}-records-of", "add-{}-record", "delete-{}-record")
        ),
        *("pauses", "and-paused-routes", "prune-cutoffs", "add-cutoff", "raise-cutoff"),
        *("gaps", "add-gap", "delete-cutoffs", "delete-retention", "delete-bucket", "schema-table"),
        *("sent-columns", "entries-by-state", "next-sent", "loss-checks", "add-loss-check"),
        *("change-loss-check", "lost-entries", "count-losses", "next-lost", "lost-rows"),
        *("add-losses", "delete-losses", "delete-unused-losses"),
        # Moving and retiring a consumer, which is stopped meanwhile.
        *("count-ids", "next-inbox-rows", "inbox-page", "next-versions", "version-page"),
        *("inbox-times", "types-of-ids", "reroute", "given-settled_at", "copy-row", "delete-copy"),
        *("add-inbox-rows", "add-version-rows", "delete-inbox-row", "delete-inbox-rows"),
        *("delete-version", "delete-versions", "delete-starts", "delete-server", "delete-schedule"),
        *("held-behind", "blockers-of-entry", "blockers-of-route", "given-key", "chosen"),
    }
    fragments = {name for name in SQL if name.startswith(("where-", "index-", "catalog-"))}

    assert SQL.keys() - fragments - others == PLANS.keys()


@pytest.mark.parametrize("state", FOUND)
@pytest.mark.parametrize("name", ["find", "match"])
def test_rows_of_rare_states_are_found_by_their_index(
    connection: sqlite3.Connection, name: str, state: State
) -> None:
    sql, _ = filtered(SQL, name, Query(route="default"), [state])

    (step,) = plan(connection, sql)

    assert FOUND[state] in step


@pytest.mark.soak
async def test_a_long_queue_behind_one_key_costs_the_others_nothing(
    sqlite_store: SqliteStore, put: Put
) -> None:
    """Counted in instructions of SQLite, so that the machine's speed does not matter."""
    store = sqlite_store
    lanes = (
        await store.lease("relay", routes={"default": True}, lease=15 * SECOND, renewal=5 * SECOND)
    ).lanes

    async def cost() -> int:
        put(store, *(Message(type="t", payload=b"", key=f"key-{n}") for n in range(50)))
        counted = 0

        def count() -> int:
            nonlocal counted
            counted += 1
            return 0

        await store._file.run(lambda work: work.connection.set_progress_handler(count, 10))
        entries = await store.read(lanes, limit=50, per_lane=50, max_bytes=1_000_000)
        settled = [Settled(entry, Sent()) for entry in entries]
        assert len(await store.settle(lanes, settled, keep=False)) == 50
        await store.sweep(lanes, limit=50, orphans=True)
        await store._file.run(lambda work: work.connection.set_progress_handler(None, 0))
        return counted

    alone = await cost()
    put(store, *(Message(type="t", payload=b"", key="hot") for _ in range(10_000)))
    head, *rest = await store.read(lanes, limit=10_000, per_lane=10_000, max_bytes=1_000_000)
    await store.settle(lanes, [Settled(head, Retry(delay=60 * SECOND, error=""))], keep=False)
    assert await store.hold(lanes, rest) == 9_999

    beside = await cost()

    assert beside < alone * 1.5
    assert len(await store.find(Query(states=[State.HELD]), limit=20_000)) == 9_999
