"""Store heartbeats, a row that was handed over, and a request to cancel its attempt."""

import json
from dataclasses import replace
from datetime import timedelta
from pathlib import Path

from postroom.store.workers import (
    FinishedAttempt,
    HandlerStats,
    HandOver,
    RunningAttempt,
    Worker,
    fingerprint,
)
from tests.compat import data
from tests.compat.data import HOUR, START, TYPE

LEASE = HOUR
LONG = data.message("long", key="Köln")
_MESSAGES = (LONG, data.message("same-key", key="Köln"), data.message("other-key", key="Zürich"))


def workers(now=START):
    """Return a worker that is stopping while it runs `LONG`, and one that has stopped."""
    earlier = now - timedelta(seconds=90.5)
    attempt = RunningAttempt(
        message_id=LONG.id,
        type=TYPE,
        handler="export",
        key=LONG.key,
        attempt=1,
        started_at=earlier,
        progress='Seite 7 "注文"',
        limit=600.0,
    )
    counts = HandlerStats(
        type=TYPE,
        handler="export",
        since=now - HOUR,
        succeeded=3,
        failed=2,
        total_seconds=7.5,
        max_seconds=4.25,
        last_success_at=earlier,
        last_failure_at=now - HOUR / 2,
        last_error="KeyError",
        last_failed_id=data.message("failed").id,
        module="shop.tasks",
    )
    finished = tuple(
        FinishedAttempt(
            fingerprint=fingerprint(data.message(outcome).id),
            type=TYPE,
            handler="export",
            outcome=outcome,
            finished_at=earlier,
            seconds=1.5,
        )
        for outcome in ("succeeded", "failed", "cancelled", "interrupted")
    )
    busy = Worker(
        name="web-1-412-0123abcd",
        consumer="billing",
        host="web-1",
        pid=412,
        version="0.5.0",
        concurrency=8,
        state="stopping",
        started_at=now - HOUR,
        seen_at=now,
        valid_seconds=LEASE.total_seconds(),
        handlers=(counts,),
        running=(attempt,),
        finished=finished,
    )
    stopped = replace(busy, name="web-2-412-4567cdef", host="web-2", state="stopped", running=())
    return [busy, stopped]


async def hand_over(store, begin):
    """Write what a worker writes when a deploy stops it during `LONG`; return that worker."""
    busy, stopped = workers(await store.now())
    for message in _MESSAGES:
        data.keep(store, begin, "billing", message)
    routes = {"inbox:billing": True}
    lanes = (await store.lease(busy.name, routes=routes, lease=LEASE, renewal=LEASE / 10)).lanes
    (entry,) = (entry for entry in await data.entries(store) if entry.message.id == LONG.id)
    (lane,) = (lane for lane in lanes if lane.number == entry.lane)
    assert await store.hand_over([HandOver(entry, busy.name, lane)], lease=LEASE)
    await store.leave(busy.name)
    for worker in (busy, stopped):
        await store.record_worker(worker, forget=())
    return busy


def _worker_folder(database):
    """On SQLite, the heartbeats with running attempts and the requests to cancel are files."""
    return Path(f"{database.store.path}-postroom_workers")


def read_files(database):
    files = {}
    for path in sorted(_worker_folder(database).iterdir()):
        content = json.loads(path.read_text("utf-8"))
        if path.suffix == ".json":
            report, seen_at = content
            content = [json.loads(report), seen_at]
        files[path.name] = content
    return files


def restore_files(database, files):
    folder = _worker_folder(database)
    folder.mkdir()
    for name, content in files.items():
        stored = content
        if name.endswith(".json"):
            report, seen_at = content
            stored = [json.dumps(report), seen_at]
        (folder / name).write_text(json.dumps(stored), "utf-8")


async def fill(database):
    """Return the rows and files. Reports are parsed, because a release may add members."""
    worker = await hand_over(database.store, database.begin)
    await database.store.request_cancel(worker.name, LONG.id, actor="Zoë")

    rows = database.read_rows(
        {
            "messages": "select state, blocks, attempts, due_at, error from {}postroom_outbox "
            "order by seq",
            "workers": "select name, seen_at, heartbeats from {}postroom_worker order by name",
        }
    )
    reports = database.execute("select report from {}postroom_worker order by name")
    rows["reports"] = [json.loads(row["report"]) for row in reports]
    if database.flavor == "sqlite":
        return rows | {"files": read_files(database)}
    return rows | database.read_rows({"requests": "select * from {}postroom_cancel"})
