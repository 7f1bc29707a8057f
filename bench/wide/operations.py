"""The commands against an import of the application, and the console against one count."""

import asyncio
import json
import os
from functools import partial

import httpx
from sqlalchemy import Engine, text

from bench.wide import shop, tables
from bench.wide.events import LIBRARIES, Placed
from bench.wide.rows import Arguments, arguments, run_python
from postroom.web import Console, User

_SIZES = (30, 30_000)
_COMMANDS = (
    "status",
    "doctor",
    "find",
    "show ID",
    "dead list",
    "held list",
    "audit",
    "reconcile",
    "rehearse",
    "prune --sent-older-than 1s --dry-run",
    "replay --since 1h --dry-run",
    "erase --key order-1 --dry-run",
    "run --until-empty",
)
_SMALL_ONLY = (
    "init",
    "schema",
    "topology",
    "asyncapi",
    "pause billing",
    "resume billing",
)
_PAGES = ("", "search", "dead", "held", "scheduled", "workers", "audit", "doctor", "message?id=ID")
_APP = ("-m", "postroom", "--app", "bench.wide.shop:app")
_IMPORT = ("-c", "import bench.wide.shop")


def _count(engine: Engine) -> None:
    with engine.connect() as connection:
        connection.execute(text("select state, count(*) from postroom_outbox group by state")).all()


def _handle(size: int) -> str:
    """Put and handle so many messages; return the id of one."""
    for start in range(0, size, 1000):
        events = [LIBRARIES["dataclass"].event(n, 3) for n in range(start, min(start + 1000, size))]
        with shop.app.begin() as session:
            messages = shop.app.put(session, *events)
    run_python(*_APP, "run", "--until-empty")
    return messages[0].id


def _page_case(page: str, size: int) -> str:
    return f"the page /{page.partition('?')[0]}, {size:,} messages"


async def _compare_pages(given: Arguments, engine: Engine, size: int, message_id: str) -> None:
    console = Console(shop.app, authorize=lambda _: User("ada"), allowed_hosts=["localhost"])
    client = httpx.AsyncClient(transport=httpx.ASGITransport(console), base_url="http://localhost")

    async def get(page: str) -> None:
        (await client.get("/" + page.replace("ID", message_id))).raise_for_status()

    def through_asgi() -> object:
        _count(engine)
        return client.get("/static/console.css")

    async with shop.app:
        for page in _PAGES:
            case = _page_case(page, size)
            await given.compare(case, partial(get, page), "a file, and one count", through_asgi)


async def main(given: Arguments) -> None:
    """Measure each command and page; the commands take seconds, so not on every database."""
    os.environ["BENCH_CASE"] = json.dumps({"kind": "event", "options": {"batch": 100}})
    shop.app.consumer("billing").on(Placed)(lambda _: None)
    engine = tables.create(given)
    for size in _SIZES:
        commands = (*_COMMANDS, *(_SMALL_ONLY if size == _SIZES[0] else ()))
        cases = {f"postroom {words}, {size:,} messages": words for words in commands}
        pages = [_page_case(page, size) for page in _PAGES]
        if given.database == "MySQL" or not any(map(given.selects, [*cases, *pages])):
            continue
        message_id = _handle(size)
        for case, words in cases.items() if given.database == "PostgreSQL" else ():
            if given.selects(case):
                command = (*_APP, *words.replace("ID", message_id).split())
                ratios = [
                    run_python(*_IMPORT) / run_python(*command, allowed=(0, 1))
                    for _ in range(given.rounds)
                ]
                given.report(case, "importing the application", ratios)
        await _compare_pages(given, engine, size, message_id)


if __name__ == "__main__":
    asyncio.run(main(arguments()))
