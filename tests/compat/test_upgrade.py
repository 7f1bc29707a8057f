"""The page Upgrading, followed under a running producer of the last release, against a ledger."""

import asyncio
import re
import signal

import pytest

from tests.compat.recordings import LAST_RELEASE
from tests.compat.task_traffic import FAILING_EVERY
from tests.support.releases import unpack_source
from tests.support.servers import mysql_servers, needed, postgresql_servers
from tests.support.upgrade import NEW, deployment

pytestmark = [pytest.mark.soak, pytest.mark.timeout(300)]

SERVERS = [
    pytest.param(None, id="sqlite"),
    *needed(postgresql_servers(), "PostgreSQL", all_versions=True),
    *needed(mysql_servers(), "MySQL", all_versions=True),
]
IN_ORDER = ("placed", "plain", "mirror", "call", "once")
IN_ANY_ORDER = ("moved", "webhook", "unique")


@pytest.fixture(params=SERVERS)
async def shop(request, tmp_path):
    """The last release at work."""
    old = unpack_source(LAST_RELEASE.name, tmp_path, "docs/drivers")
    with deployment(request.param, tmp_path, old) as shop:
        shop.command(old, "OWNER", "topology", "--apply")
        shop.start("old", old)
        shop.start_producer("producer", old)
        await shop.flows("old")
        yield shop


async def run(shop, source, role, *arguments, code=0):
    return await asyncio.to_thread(shop.command, source, role, *arguments, code=code)


async def migrate(shop):
    """Run `init`, and the grants that `doctor` has printed before it."""
    report = await run(shop, NEW, "RELAY", "doctor", code=1)
    grants = re.findall(r"grant [^;]+ on \w+ to [^;]+;", report)
    assert report.count("\n! ") == 1 + bool(grants), report
    assert bool(grants) is (shop.driver == "mysql")
    await run(shop, NEW, "OWNER", "init")
    for role in ("RELAY", "CONSUMER", "DESK") if grants else ():
        account = re.search(r"//(\w+):", shop.urls[role])[1]
        for grant in grants:
            shop.rows(re.sub(r" to .+", f" to {account}", grant))


async def check_ledger(shop):
    """Stop the producer; each order must have had each of its effects once."""
    await shop.stop("producer")
    placed = shop.rows("select customer, number from placed order by customer, number")
    failed = [order for order in placed if order[1] % FAILING_EVERY == 0]
    expected = {**dict.fromkeys(IN_ORDER + IN_ANY_ORDER, placed), "hook": failed, "cancelled": []}

    def effects(kind, order):
        select = "select customer, number from effect where kind = '{}' order by {}"
        return shop.rows(select.format(kind, order))

    def has_caught_up():
        is_debounced = ("", len(placed)) in effects("debounce", "n")
        return is_debounced and all(len(effects(k, "n")) >= len(v) for k, v in expected.items())

    await shop.wait(has_caught_up)
    assert {
        kind: effects(kind, "customer, n" if kind in IN_ORDER else "customer, number")
        for kind in expected
    } == expected
    assert len(effects("debounce", "n")) < len(placed)
    ticks = [second for _, second in effects("tick", "n")]
    assert ticks == list(range(ticks[0], ticks[0] + len(ticks)))


async def test_one_stop_and_the_way_back(shop):
    assert "are alive" in await run(shop, NEW, "RELAY", "doctor", code=1)
    assert "older relays or workers are alive" in await run(shop, NEW, "OWNER", "init", code=2)
    await shop.flows("old")

    await shop.stop("old")
    await migrate(shop)
    await shop.produces()
    shop.start("new", NEW)
    await shop.flows("new")
    await run(shop, NEW, "DESK", "pause", "shipping", "--reason", "a test of the role")
    await run(shop, NEW, "DESK", "resume", "shipping")
    await run(shop, NEW, "DESK", "status")
    await run(shop, NEW, "DESK", "prune")
    await shop.stop("producer")
    shop.start_producer("producer", NEW)
    await shop.flows("new")

    await shop.stop("producer")
    shop.start_producer("producer", shop.old)
    await shop.stop("new")
    for statement in (await run(shop, NEW, "OWNER", "schema", "--downgrade")).splitlines():
        shop.rows(statement)
    shop.start("back", shop.old)
    await shop.flows("back")

    await shop.stop("back")
    await run(shop, NEW, "OWNER", "init")
    shop.start("again", NEW)
    await check_ledger(shop)


async def test_a_frozen_worker_and_a_late_one_repeat_and_reorder_nothing(shop):
    await shop.stop("producer")  # a busy worker always has a transaction
    await shop.freeze("old")
    shop.start_producer("producer", shop.old)
    while "are alive" in await run(shop, NEW, "RELAY", "doctor", code=1):
        await asyncio.sleep(1)
    await migrate(shop)
    shop.start("new", NEW)
    await shop.flows("new")
    await run(shop, NEW, "DESK", "pause", "mirror", "--reason", "no late worker may pass it")

    for arguments in (["run"], ["consume", "mirror"], ["init"]):
        await run(shop, shop.old, "OWNER", *arguments, code=3)
    await run(shop, NEW, "DESK", "resume", "mirror")
    ((last,),) = shop.rows("select max(n) from effect")
    shop.signal("old", signal.SIGCONT)
    await shop.wait(lambda: "store-lost" in shop.log("old"))
    await shop.produces()
    shop.signal("old", signal.SIGKILL)
    await shop.ended("old")

    await check_ledger(shop)
    assert shop.rows("select n from effect where handler = 'command'") == []
    # It has no lease, but a broker can still deliver to it.
    stored = "kind in ('call', 'hook', 'tick', 'unique', 'debounce', 'webhook')"
    late = f"select n from effect where handler = 'old' and {stored} and n > {last}"  # noqa: S608
    assert shop.rows(late) == []
