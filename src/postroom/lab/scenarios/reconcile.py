"""Lose messages after they were sent, then find them with `reconcile` and repair them."""

import asyncio
import subprocess
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, nullcontext
from datetime import timedelta
from typing import cast

from postroom._internal.tasks import task_group
from postroom.app import Postroom
from postroom.lab import inspection, shop
from postroom.lab.brokers.base import PURGE, TOPOLOGY, Purgeable, RequestProxy
from postroom.lab.environment import create_topology
from postroom.lab.faults.database_outages import server_of
from postroom.lab.harness import MAX_WAIT, Harness
from postroom.lab.scenario import Scenarios
from postroom.lab.scenarios.helpers import open_shop
from postroom.lab.servers.postgresql import PostgresqlServer
from postroom.operations import Operations, Reconciliation, Selection
from postroom.settings import Settings

SCENARIOS = Scenarios()

_RUNS = 20
_TIMEOUT = timedelta(seconds=MAX_WAIT)


@SCENARIOS.add("queue-purged", needs_broker=PURGE)
async def queue_purged(harness: Harness) -> None:
    """A queue is purged; reconcile counts exactly its messages, and repairs them in order.

    One consumer's queue is purged; later orders are still queued during the comparison, so the
    repair includes the messages in flight.
    """
    await _handle_orders(harness)
    lost = await _send_orders(harness)
    cast("Purgeable", harness.env.broker).purge("billing")
    await _send_orders(harness)
    async with shop_operations(harness) as operations:
        report = await operations.reconcile()
        listed = len(list(report.messages()))
        harness.check(
            f"it counted the {len(lost)} missing messages, and guessed none"
            f" ({report.missing} counted, {listed} listed)",
            (report.missing, listed) == (len(lost), 0),
        )
        selection = Selection(consumer="billing")
        await _recover(
            harness, operations, await operations.reconcile(selection, include_in_flight=True)
        )


@SCENARIOS.add("broker-wiped", needs_broker=TOPOLOGY)
async def broker_wiped(harness: Harness) -> None:
    """The broker loses all its data; reconcile finds and repairs the messages.

    The broker loses its messages and its topology, as Redis does without persistence.
    """
    await _handle_orders(harness)
    lost = await _send_orders(harness)
    await harness.stop(*harness.with_role("relay"))
    await asyncio.to_thread(harness.env.broker.remove)
    await create_topology(harness.env)
    await _repair(harness, lost, harness.env.consumers)


@SCENARIOS.add("consumer-restored", needs="own-postgresql")
async def consumer_restored(harness: Harness) -> None:
    """A consumer's database is restored from a dump, and repaired by reconcile."""
    server, schema = server_of(harness, PostgresqlServer), f"{harness.env.schema}_billing"

    async def run(program: str, *arguments: str) -> None:
        command = [str(server.binaries / program), f"--dbname={harness.database_url}", *arguments]
        await asyncio.to_thread(subprocess.run, command, check=True)

    dump = str(harness.env.root / "billing.dump")
    await _handle_orders(harness)
    await run("pg_dump", f"--schema={schema}", "--format=custom", f"--file={dump}")
    lost = await _handle_orders(harness)
    harness.samples_backlog = False
    harness.env.effects("billing").remove()
    await run("pg_restore", dump)
    harness.samples_backlog = True
    await _repair(harness, lost, ["billing"])


@SCENARIOS.add("nothing-missing", customers=100, timed=True)
async def nothing_missing(harness: Harness) -> None:
    """Under traffic with nothing lost, 20 runs of reconcile report nothing."""
    # The SQS proxy is too slow for the full rate: its backlog would not drain in time.
    per_second = 10 if isinstance(harness.env.broker, RequestProxy) else 50
    # These services stop after eight seconds' orders; the next keeps up traffic for all runs.
    await open_shop(harness, per_second=per_second, orders=8 * per_second)
    harness.start("orders", per_second=20, flaky=0.1)
    runs = []
    # They overlap, because each may watch a backlog for many seconds.
    async with shop_operations(harness) as operations, task_group() as group:
        for _ in range(_RUNS):
            await harness.wait_for_orders(30)
            runs.append(group.create_task(operations.reconcile()))
    balances = [balance for run in runs for balance in run.result().consumers]
    doubtful = sum(balance.missing + balance.unknown for balance in balances)
    sent = runs[-1].result().sent
    text = f"{_RUNS} runs over up to {sent} messages reported {doubtful} as missing or unknown"
    harness.check(text, sent > 0 and not doubtful)


async def _send_orders(harness: Harness) -> Sequence[str]:
    ids = [harness.place_order(number % harness.customers) for number in range(30)]
    await harness.wait_until(
        "the orders are sent",
        lambda: harness.states()["sent"] == inspection.order_count(harness.env),
    )
    return ids


async def _handle_orders(harness: Harness) -> Sequence[str]:
    """Have some orders take effect, and leave only the relay running."""
    await harness.restore()
    ids = await _send_orders(harness)
    await harness.drain()
    await harness.stop(*harness.with_role("consumer"))
    return ids


async def _repair(harness: Harness, lost: Sequence[str], consumers: Sequence[str]) -> None:
    expected = [(consumer, message_id) for consumer in consumers for message_id in lost]
    async with shop_operations(harness) as operations:
        report = await operations.reconcile()
        listed = [(message.consumer, message.id) for message in report.messages()]
        in_flight = sum(balance.in_flight for balance in report.consumers)
        unknown = sum(balance.unknown for balance in report.consumers)
        reasons = "".join(f"; {notice.message}" for notice in report.warnings) if unknown else ""
        harness.check(
            f"it listed exactly the {len(expected)} missing messages"
            f" ({len(listed)} listed, {in_flight} in flight, {unknown} unknown{reasons})",
            listed == expected,
        )
        await _recover(harness, operations, report)


async def _recover(harness: Harness, operations: Operations, report: Reconciliation) -> None:
    await operations.repair(report).apply(actor="lab")
    harness.check_consumer_order = True
    harness.start_recovery()
    await harness.restore()
    await harness.drain()
    report = await operations.reconcile()
    handled = {balance.handled for balance in report.consumers}
    harness.check("after the repair, all are handled", handled == {report.sent})


@asynccontextmanager
async def shop_operations(harness: Harness) -> AsyncIterator[Operations]:
    """Yield the operations of the shop, with all its consumers."""
    env = harness.env
    settings = Settings(routes=tuple(shop.routes(env.broker.topic)))
    store, broker = env.shop.store(timeout=_TIMEOUT), env.broker.client()
    async with Postroom(settings, store=store, broker=broker, observers=()) as app:
        for name in env.consumers:
            inbox = env.effects(name).store(timeout=_TIMEOUT)
            app.consumer(name, begin=nullcontext, store=inbox).on(shop.OrderPlaced)(lambda _: None)
        yield Operations(app)
