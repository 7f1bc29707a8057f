"""`postroom run` drains a backlog, against a loop that only has the same effects.

With a count as its argument, the program only puts the backlog of `BENCH_CASE`.
"""

import asyncio
import json
import os
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from pathlib import Path
from typing import Any

from sqlalchemy import Engine, delete, select

from bench.wide import shop, tables
from bench.wide.events import LIBRARIES
from bench.wide.rows import Arguments, arguments, run_python
from bench.wide.tables import EFFECT

_COUNT = 700
_SMALL, _LARGE = 3, 1400
_BARE = "the bare insert"
_APP = ("-m", "postroom", "--app", "bench.wide.shop:app")


def _cases(database: str) -> Iterator[tuple[str, dict[str, Any]]]:
    yield "tasks", {"kind": "task"}
    yield "async tasks", {"kind": "task", "is_async": True}
    yield "django.tasks", {"kind": "django"}
    yield "events", {"kind": "event"}
    if database == "PostgreSQL":
        yield "async events", {"kind": "event", "is_async": True}
        yield "tasks of 70 KB", {"kind": "task", "lines": _LARGE}
        for library in LIBRARIES:
            yield (
                f"events of 70 KB, {library}",
                {"kind": "event", "library": library, "lines": _LARGE},
            )
        yield "Celery tasks", {"kind": "celery"}
        yield "sent webhooks", {"kind": "webhook"}
    if database != "MySQL":
        yield "tasks without a transaction", {"kind": "call"}
        yield "events, batch=100", {"kind": "event", "options": {"batch": 100}}
        yield "events, store-first", {"kind": "event", "options": {"mode": "store-first"}}
        yield "events, mode broker", {"kind": "event", "options": {"mode": "broker"}}
        yield "events, versions", {"kind": "event", "has_versions": True}


def _put(session: Any, count: int) -> None:
    case = shop.CASE
    for number in range(count):
        event = LIBRARIES[case.get("library", "dataclass")].event(number, case.get("lines", _SMALL))
        match case["kind"]:
            case "event":
                shop.app.put(session, event, version=1, key=f"{os.getpid()}-{number}")
            case "celery":
                shop.celery_tasks.send(session, shop.celery.signature("ship", [number]))
            case "webhook":
                shop.webhooks.send(session, event)
            case _:
                shop.work.defer(session, event)


async def _put_async(count: int) -> None:
    async with shop.app, shop.app.begin() as session:
        _put(session, count)


def _rate(engine: Engine, count: int) -> float:
    """Return the effects a second from 20% of them to 90%, and delete them."""
    with engine.begin() as connection:
        times = list(connection.scalars(select(EFFECT.c.at)))
        connection.execute(delete(EFFECT))
    if (calls := Path("calls")).exists():
        times += map(float, calls.read_text("ascii").split())
        calls.unlink()
    assert len(times) == count, f"{count} messages had {len(times)} effects"
    timed = sorted(times)[count // 5 : count * 9 // 10]
    return (len(timed) - 1) / (timed[-1] - timed[0])


def _drain(engine: Engine, case: dict[str, Any]) -> float:
    count = _COUNT // 4 if "lines" in case else _COUNT
    os.environ["BENCH_CASE"] = json.dumps(case)
    if case["kind"] == "django":
        run_python("-c", "from bench.wide.django_tasks import drain; drain()", str(count))
    else:
        run_python("-m", "bench.wide.backlogs", str(count))
        run_python(*_APP, "run", "--until-empty")
    return _rate(engine, count)


def _insert(engine: Engine, *_: object) -> None:
    with engine.begin() as connection:
        connection.execute(shop.INSERT, {"at": time.time()})


def _loop(engine: Engine, work: Callable[[], object]) -> float:
    for _ in range(_COUNT):
        work()
    return _rate(engine, _COUNT)


def _huey(engine: Engine, work: Callable[[], object]) -> float:
    from huey import SqliteHuey  # noqa: PLC0415 - only `make bench` installs it

    queue = SqliteHuey(filename="huey.db", results=False)
    task = queue.task()(lambda: work())  # noqa: PLW0108 - it needs a name
    for _ in range(_COUNT):
        task()
    return _loop(engine, lambda: queue.execute(queue.dequeue()))


def _baseline(
    given: Arguments, engine: Engine, case: dict[str, Any]
) -> tuple[str, Callable[[], float]]:
    insert = partial(_insert, engine)
    if case["kind"] == "celery":
        from celery import Celery  # noqa: PLC0415

        celery = Celery("shop", broker=given.redis)
        return "send_task", partial(_loop, engine, lambda: shop.note_call(celery.send_task("ship")))
    if case["kind"] == "webhook":
        import httpx  # noqa: PLC0415

        client = httpx.Client(transport=httpx.MockTransport(lambda _: httpx.Response(200)))
        post = partial(client.post, "http://localhost/hooks", json={"name": "order"})
        return "httpx", partial(_loop, engine, lambda: shop.note_call(post()))
    if "lines" in case:
        library = LIBRARIES[case.get("library", "dataclass")]
        return "building the event, and the insert", partial(
            _loop, engine, lambda: insert(library.event(0, case["lines"]))
        )
    if given.database == "SQLite":
        return "Huey", partial(_huey, engine, shop.note_call if case["kind"] == "call" else insert)
    return _BARE, partial(_loop, engine, insert)


def main(given: Arguments, words: Sequence[str]) -> None:
    """Put a backlog if a count is given, or else measure each case."""
    if words and shop.CASE.get("is_async"):
        asyncio.run(_put_async(int(words[0])))
    elif words:
        with shop.app.begin() as session:
            _put(session, int(words[0]))
    else:
        engine = tables.create(given)
        for name, case in _cases(given.database):
            if given.selects(name):
                baseline, rate = _baseline(given, engine, case)
                ratios = [_drain(engine, case) / rate() for _ in range(given.rounds)]
                given.report(name, baseline, ratios)
                if case["kind"] == "django":  # or Celery's consumer would look like its successor
                    run_python(*_APP, "retire", "tasks.default", "--yes")


if __name__ == "__main__":
    main(arguments(), sys.argv[1:])
