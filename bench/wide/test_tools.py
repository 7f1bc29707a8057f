"""A test with Postroom's tools, against a test with three transactions; and a received webhook."""

import asyncio
from functools import partial
from itertools import count

import httpx
from sqlalchemy import Engine, text
from sqlalchemy.orm import Session

from bench.wide import shop, tables
from bench.wide.events import LIBRARIES
from bench.wide.rows import Arguments, arguments
from postroom.testing.harness import Harness
from postroom.webhooks import StandardWebhooks, WebhookReceiver, new_secret

_EVENT = LIBRARIES["dataclass"].event(0, 3)


def _transactions(engine: Engine, how_many: int) -> None:
    for _ in range(how_many):
        with Session(engine) as session, session.begin():
            session.execute(text(tables.INSERT_EFFECT))


def _test(calls: int, *, drains: bool) -> None:
    with Harness(shop.app) as outbox:
        with shop.app.begin() as session:
            for _ in range(calls):
                shop.work.defer(session, _EVENT)
        assert (outbox.drain() if drains else len(outbox.of(shop.work))) == calls


async def _compare_webhooks(given: Arguments, engine: Engine) -> None:
    scheme, ids = StandardWebhooks(new_secret()), count()
    receiver = WebhookReceiver(shop.app, "crm", scheme)
    receiver.on("paid", into=dict)(lambda _: None)
    client = httpx.AsyncClient(transport=httpx.ASGITransport(receiver), base_url="http://localhost")

    async def receive(body: bytes) -> None:
        response = await client.post("/", content=body, headers=scheme.sign(str(next(ids)), body))
        response.raise_for_status()

    def store(body: bytes) -> None:
        scheme.verify(scheme.sign(message_id := str(next(ids)), body), body)
        with engine.begin() as connection:
            connection.execute(tables.BY_HAND.insert(), {"id": message_id, "payload": body})

    for size in (300, 70_000):
        body = b'{"type": "paid", "data": "%s"}' % (b"x" * size)
        theirs = partial(asyncio.to_thread, store, body)
        case = f"a received webhook of {size:,} bytes"
        await given.compare(case, partial(receive, body), "verify and insert", theirs)


async def main(given: Arguments) -> None:
    """Measure tests that drain, and tests that only assert."""
    engine = tables.create(given)
    three = partial(_transactions, engine, 3)
    with Harness(shop.app):  # as `app_fixture` does, for all tests
        await given.compare(
            "a test that drains 1 task", partial(_test, 1, drains=True), "3 transactions", three
        )
        await given.compare(
            "a test that asserts 1 put", partial(_test, 1, drains=False), "3 transactions", three
        )
        many = (
            partial(_test, 30, drains=True),
            "30 transactions",
            partial(_transactions, engine, 30),
        )
        await given.compare("a test that drains 30 tasks", *many)
    await _compare_webhooks(given, engine)


if __name__ == "__main__":
    asyncio.run(main(arguments()))
