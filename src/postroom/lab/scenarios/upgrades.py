"""Scenarios that move the shop from the oldest installed PostgreSQL to the newest."""

import subprocess
from contextlib import closing
from datetime import UTC, datetime, timedelta
from functools import partial
from pathlib import Path

from postroom.lab.async_helpers import connected, run_shielded
from postroom.lab.environment import Environment, create_tables, run_sql
from postroom.lab.harness import MAX_WAIT, Harness
from postroom.lab.processes import Process
from postroom.lab.scenario import Scenarios
from postroom.lab.scenarios.extra_servers import extra_server
from postroom.lab.scenarios.helpers import check_no_attempts
from postroom.lab.servers.postgresql import PID_FILE, PostgresqlServer, installed

SCENARIOS = Scenarios()

_MARKS = "SELECT sum(mark) FROM postroom_lane"
_COPYING = "SELECT 1 FROM pg_subscription_rel WHERE srsubstate NOT IN ('s', 'r')"
_CAUGHT_UP = "SELECT 1 FROM pg_stat_replication WHERE replay_lsn - '0/0' >= ?"


@SCENARIOS.add("logical-upgrade", needs="own-postgresql")
async def logical_upgrade(harness: Harness) -> None:
    """A backlog moves to a new server by logical replication, without its sequences.

    Processes keep running, and orders are placed before the sequences are repaired.
    """
    old, new = await _start_servers(harness)
    await run_shielded(partial(_copy, old, new, "--schema-only"))
    run_sql(old.url, "CREATE PUBLICATION upgrade FOR ALL TABLES")
    run_sql(new.url, f"CREATE SUBSCRIPTION upgrade CONNECTION '{old.url}' PUBLICATION upgrade")
    await harness.wait_until("the tables are copied", lambda: not run_sql(new.url, _COPYING))
    relay = await _leave_a_backlog(harness)
    ((position,),) = run_sql(old.url, "SELECT pg_current_wal_lsn() - '0/0'")
    await harness.wait_until(
        "the new server catches up", lambda: bool(run_sql(old.url, _CAUGHT_UP, position))
    )
    run_sql(new.url, "DROP SUBSCRIPTION upgrade")
    await _switch(harness, old, new)
    for consumer in harness.env.consumers:  # the application's own sequences
        harness.env.effects(consumer).read(
            "SELECT setval('effects_place_seq', max(place)) FROM effects"
        )
    _place_orders(harness)
    relay.resume()
    await harness.wait_until(
        "the relay names `postroom init`",
        lambda: "postroom init" in str(relay.logged("StoreLost")),
    )
    harness.check("nothing was sent before the repair", harness.states()["sent"] == 0)
    async with connected(harness.env.shop.store(timeout=timedelta(seconds=MAX_WAIT))) as store:
        await store.migrate()
    await _continue(harness)


@SCENARIOS.add("dump-restore", needs="own-postgresql")
async def dump_and_restore(harness: Harness) -> None:
    """A backlog moves to a new server by dump and restore.

    A full dump has the sequences, so nothing needs a repair.
    """
    old, new = await _start_servers(harness)
    relay = await _leave_a_backlog(harness)
    await run_shielded(partial(_copy, old, new))
    await _switch(harness, old, new)
    relay.resume()
    await _continue(harness)


async def _start_servers(harness: Harness) -> tuple[PostgresqlServer, PostgresqlServer]:
    """Return the old server, which now has the shop, and the empty new one."""
    settings = {"wal_level": "logical", "wal_retrieve_retry_interval": "100ms"}

    def create(binaries: Path, home: Path) -> PostgresqlServer:
        return PostgresqlServer(binaries, settings=settings, home=home)

    old = extra_server(harness, partial(create, installed()[0]), PID_FILE)
    new = extra_server(harness, partial(create, installed()[-1]), PID_FILE)
    await run_shielded(old.start)
    await run_shielded(new.start)
    with closing(Environment(harness.env.root, old.url, harness.env.schema)) as env:
        await create_tables(env, harness.customers)
    harness.switch_database(old.url)
    return old, new


async def _leave_a_backlog(harness: Harness) -> Process:
    """Send and prune some orders, then leave others unsent; return the frozen relay."""
    relay = harness.start("relay")
    harness.start_consumers()
    service = harness.start("orders", per_second=30)
    # An order has two effects, and low-water marks only advance after 64 rows.
    await harness.wait_for_effects(250)
    await harness.stop(service)
    await harness.drain()
    await harness.stop(relay)  # it stores its low-water marks
    await _prune(harness)
    relay.start()
    await harness.wait_ready(relay)
    relay.freeze()
    await harness.wait_frozen(relay)
    _place_orders(harness)
    return relay


def _copy(old: PostgresqlServer, new: PostgresqlServer, *options: str) -> None:
    export = [str(new.binaries / "pg_dump"), f"--dbname={old.url}", "--format=custom", *options]
    dump = subprocess.run(export, check=True, stdout=subprocess.PIPE).stdout
    subprocess.run([new.binaries / "pg_restore", f"--dbname={new.url}"], check=True, input=dump)


async def _switch(harness: Harness, old: PostgresqlServer, new: PostgresqlServer) -> None:
    """Give the old server's address to the new one."""
    ((marks,),) = harness.env.shop.read(_MARKS)
    harness.switch_database(new.url)
    ((copied,),) = harness.env.shop.read(_MARKS)
    harness.check("the low-water marks were copied", 0 < marks == copied)
    await run_shielded(old.stop)
    await run_shielded(new.stop)
    new.port = old.port
    await run_shielded(new.start)
    harness.switch_database(new.url)


async def _continue(harness: Harness) -> None:
    harness.start_recovery()
    _place_orders(harness)
    await check_no_attempts(harness)
    harness.check("a prune adds its audit record", await _prune(harness) > 0)


def _place_orders(harness: Harness) -> None:
    for customer in range(harness.customers):
        harness.place_order(customer)


async def _prune(harness: Harness) -> int:
    async with harness.desk() as desk:
        sent, _ = await desk.prune(sent_before=datetime.now(UTC))
    return sent
