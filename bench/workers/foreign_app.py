"""The service of `bench.workers.foreign`; for its own messages, it also runs on older releases."""

from dataclasses import dataclass
from typing import Any

from sqlalchemy import text
from sqlalchemy.ext.asyncio import create_async_engine

from bench.workers.workload import CONCURRENCY, CONSUMER, TYPE, setting
from postroom import AsyncContext, Postroom, ids, message

_INSERT = text("insert into effect values (:n)")
_URL = setting("URL").replace("postgresql:", "postgresql+asyncpg:", 1)
_rules: dict[str, Any] = {}
if setting("WORKER") == "foreign":
    _rules = {"ids": ids.body("event_id"), "type_from": ids.body("kind")}

app = Postroom.from_engine(
    create_async_engine(_URL, pool_size=CONCURRENCY), broker=setting("BROKER")
)
consumer = app.consumer(CONSUMER, **_rules)


@message(TYPE, key="order")
@dataclass
class Event:
    """The body of every message."""

    n: int
    order: str
    pad: str


@consumer.on(Event)
async def handle(event: Event, context: AsyncContext[Any]) -> None:
    """Insert one row."""
    await context.connection.execute(_INSERT, {"n": event.n})
