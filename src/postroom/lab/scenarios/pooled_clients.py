"""A scenario in which each client of `Postroom.from_url` writes through PgBouncer."""

import time
from functools import partial
from importlib.util import find_spec
from typing import Any

from postroom.app import Postroom
from postroom.lab import shop
from postroom.lab.cleanup import running_server
from postroom.lab.faults.database_outages import server
from postroom.lab.harness import Harness
from postroom.lab.scenario import Scenarios
from postroom.lab.servers import pgbouncer

SCENARIOS = Scenarios()

_ASYNC_CLIENTS = ("psycopg_async", "asyncpg")
_ORDERS = 10
"""More than the five executions after which psycopg prepares a statement."""
_NEXT_NUMBER = "UPDATE customers SET orders = orders + 1 WHERE name = :name RETURNING orders"
_INSERT_ORDER = (
    "INSERT INTO orders (message_id, customer, n, amount, placed_at)"
    " VALUES (:id, :name, :n, :amount, :at)"
)


def _not_installed() -> str:
    missing = [name for name in ("sqlalchemy", "psycopg", "psycopg2") if not find_spec(name)]
    if not pgbouncer.installed():
        missing.append("pgbouncer")
    return f"not installed: {', '.join(missing)}" if missing else ""


@SCENARIOS.add("pooled-clients", needs="own-postgresql", skip_reason=_not_installed)
async def pooled_clients(harness: Harness) -> None:
    """Psycopg, psycopg2 and asyncpg put through pgbouncer with default settings.

    All clients use one server session in turn, where named statements would collide.
    """
    create = partial(pgbouncer.Pgbouncer, server(harness).port, pool=1)
    manifest, schema = harness.deployment.manifest, f"{harness.env.schema}_shop"
    async with running_server(manifest, "pgbouncer", [pgbouncer.PID_FILE], create) as pooler:
        for client in ("psycopg", "psycopg2", *_ASYNC_CLIENTS):
            url = f"{pooler.url.replace(':', f'+{client}:', 1)}?schema={schema}"
            routes = list(shop.routes(harness.env.broker.topic))
            async with Postroom.from_url(url, broker="memory://", routes=routes) as app:
                for _ in range(_ORDERS):
                    named = await _commit_order(app, client, schema)
            harness.check(f"{client} left no named statement in the pooler's session", named == 0)
            if named:
                return


async def _commit_order(app: Postroom, client: str, schema: str) -> int:
    if client in _ASYNC_CLIENTS:
        async with app.begin() as session:
            return int(await session.run_sync(_write_order, app, schema))
    with app.begin() as session:
        return _write_order(session, app, schema)


def _write_order(session: Any, app: Postroom, schema: str) -> int:
    """Place an order; return the number of named statements in the server's session."""
    from sqlalchemy import text  # noqa: PLC0415 - an extra

    name = shop.customer(0)
    session.execute(text(f"SET LOCAL search_path = {schema}"))
    number = session.scalar(text(_NEXT_NUMBER), {"name": name})
    order = shop.OrderPlaced(customer=name, n=number, amount=1000)
    (message,) = app.put(session, order)
    row = {"id": message.id, "name": name, "n": number, "amount": order.amount, "at": time.time()}
    session.execute(text(_INSERT_ORDER), row)
    return int(session.scalar(text("SELECT count(*) FROM pg_prepared_statements")))
