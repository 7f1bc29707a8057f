"""Commands, probes and discovery with several tenants, while one of them fails.

docs/reference/cli.md: "`--limit` is overall"
docs/reference/cli.md: "if `store` is set, only that outbox, unless you pass `--outbox '*'`"
docs/reference/cli.md: "Other commands exit with 3 (`doctor` with 1), or 2 if discovery failed;
`show` only warns if it finds the message elsewhere."
docs/guides/erase.md: "With many outboxes, the command covers all of them unless you pass `--outbox
NAME`."
docs/guides/outboxes.md: "While some outboxes fail, `/health` is `degraded`, `/ready` passes with
warnings, and `postroom_database_up` is 0 for the failing outboxes. Both endpoints fail when all
outboxes fail"
docs/reference/metrics.md: "The `consumer` of a tenant's group `billing@acme` is `billing`."
docs/reference/outboxes.md: "The function raises or takes over 30 s | The outboxes stay as they are"
docs/reference/outboxes.md: "`outboxes[name]` uses the process's current list, and `await
outboxes.open(name)` first refreshes the list if the name is unknown."

Expected output:

    relay --until-empty --outbox acme: 0 sent=4
    with an unmigrated outbox
    relay --until-empty: 3 sent=4
    show acme-1: 0 outbox=acme
    dead list: 3 count=0
    prune: 3 sent=0
    with a discovery that fails
    status: 2
    with two outboxes
    consume program:billing --until-empty: 0 handled=4 dead=4
    dead groups: 0 messages=4
    dead replay --from billing: 5
    dead discard --from billing --limit 3 --yes: 0 count=3
      state = 'dead': 0 1
    audit: 0
      ['acme', 'globex']
    pause --route orders --outbox acme: 0 changed=True
    resume --route orders --outbox globex: 0 changed=False
    resume --route orders --outbox acme: 0 changed=True
    erase --key customer-1 --outbox globex --yes: 0
      state = 'sent': 4 3
    erase --key customer-2 --yes: 0
      state = 'sent': 3 2
    with a store too
    dead list: 0 count=0
    dead list --outbox '*': 0 count=1
    prune --sent-older-than 1ms --archive old: 0 sent=5
      ['outbox-acme', 'outbox-globex']
    one outbox fails: /health 200
    postroom_broker_up{broker="default"} 1.0
    postroom_database_up{outbox="acme"} 1.0
    postroom_database_up{outbox="broken"} 0.0
    postroom_database_up{outbox="globex"} 1.0
    postroom_handled_total{consumer="billing",outbox="acme"} 1.0
    all outboxes fail: unhealthy
    before it is open: []
    before a refresh: ['acme']
    after `open`: ['acme', 'globex']
    the same URL keeps its outbox: True
    a changed URL: sqlite:///shop.db
    after a failure: ['acme']
    removed: True
    a failure at startup is raised
"""

import asyncio
import json
import sys
from contextlib import asynccontextmanager, suppress
from pathlib import Path

import httpx
from prometheus_client import CollectorRegistry
from shell import eventually, forked, sql

from postroom import Outboxes, Settings, TenantConsumer, events
from postroom.connections import sqlite3_transactions
from postroom.errors import PostroomError
from postroom.integrations.asgi import Lifespan
from postroom.operations import Monitor

SETTINGS = """
broker = "sqlite:///broker.db"

[outboxes]
globex = "sqlite:///globex.db"
acme = "sqlite:///acme.db"

[[routes]]
name = "orders"
types = ["order"]
per_outbox = true
"""
UNMIGRATED = "POSTROOM_OUTBOXES__BROKEN=sqlite:///broken.db"


def begin_for(tenant):
    return sqlite3_transactions(f"{tenant}.db")


billing = TenantConsumer("billing", begin_for=begin_for, errors={LookupError: "dead"})


@billing.on("order")
def bill(order):
    if order.key.startswith("fails"):
        raise LookupError


def no_list():
    raise OSError("the list of tenants is unavailable")


def put(outboxes, tenant, *keys):
    with begin_for(tenant)() as connection:
        for key in keys:
            outboxes[tenant].put(connection, {}, type="order", id=f"{tenant}-{key[-1]}", key=key)


def postroom(line, *names, variables=""):
    result = forked(f"{variables} postroom {line} --json")
    document = json.loads(result.stdout or "{}")
    print(f"{line}: {result.returncode}", *(f"{name}={document[name]}" for name in names))
    return document


def rows(condition):
    query = f"select count(*) from postroom_outbox where {condition}"  # noqa: S608 - a constant
    print(f"  {condition}:", *(sql(f"{name}.db", query)[0] for name in ["acme", "globex"]))


def commands():
    forked("postroom init").check_returncode()
    forked("python program.py put").check_returncode()
    postroom("relay --until-empty --outbox acme", "sent")
    print("with an unmigrated outbox")
    postroom("relay --until-empty", "sent", variables=UNMIGRATED)
    postroom("show acme-1", "outbox", variables=UNMIGRATED)
    postroom("dead list", "count", variables=UNMIGRATED)
    postroom("prune", "sent", variables=UNMIGRATED)
    print("with a discovery that fails")
    postroom("status", variables="POSTROOM_DISCOVERY__CALLBACK=program:no_list")
    print("with two outboxes")
    postroom("consume program:billing --until-empty", "handled", "dead")
    postroom("dead groups", "messages")
    postroom("dead replay --from billing")
    postroom("dead discard --from billing --limit 3 --yes", "count")
    rows("state = 'dead'")
    print(" ", sorted(record["outbox"] for record in postroom("audit")["records"]))
    postroom("pause --route orders --outbox acme", "changed")
    postroom("resume --route orders --outbox globex", "changed")
    postroom("resume --route orders --outbox acme", "changed")
    postroom("erase --key customer-1 --outbox globex --yes")
    rows("state = 'sent'")
    postroom("erase --key customer-2 --yes")
    rows("state = 'sent'")
    print("with a store too")
    store = "POSTROOM_STORE=sqlite:///shop.db"
    forked(f"{store} postroom init").check_returncode()
    postroom("dead list", "count", variables=store)
    postroom("dead list --outbox '*'", "count", variables=store)
    postroom("prune --sent-older-than 1ms --archive old", "sent", variables=store)
    print(" ", sorted({path.parent.name for path in Path("old").rglob("*.gz")}))


@asynccontextmanager
async def served(urls):
    settings = Settings.load(environ={"POSTROOM_DISCOVERY__INTERVAL": "50ms"})
    outboxes = Outboxes(settings, discover=urls.copy)
    monitor = Monitor(outboxes, billing, registry=CollectorRegistry())
    lifespan = Lifespan(outboxes, billing, monitor=monitor)
    transport = httpx.ASGITransport(lifespan.routes)
    async with (
        lifespan(None),
        httpx.AsyncClient(transport=transport, base_url="http://shop") as web,
    ):
        yield outboxes, web


async def probes():
    async with served({"broken": "sqlite:///broken.db"}) as (outboxes, web):

        async def is_ready_with_warnings():
            response = await web.get("/ready")
            return response.status_code == 200 and response.json()["warnings"]

        async def is_degraded():
            response = await web.get("/health")
            return response.json()["status"] == "degraded" and response

        async def series():
            names = ("postroom_database_up", "postroom_broker_up", "postroom_handled_total")
            lines = sorted((await web.get("/metrics")).text.splitlines())
            found = [line for line in lines if line.startswith(names)]
            is_counted = any(line.startswith(names[2]) and line.endswith("1.0") for line in found)
            shown = [one for one in found if "_up" in one or one.endswith("1.0")]
            return is_counted and len(shown) == 5 and shown

        await eventually(is_ready_with_warnings)
        print("one outbox fails: /health", (await eventually(is_degraded)).status_code)
        await asyncio.to_thread(put, outboxes, "acme", "customer-9")
        print(*await eventually(series), sep="\n")

    outboxes = Outboxes(Settings.from_mapping({"outboxes": {"broken": "sqlite:///broken.db"}}))
    monitor = Monitor(outboxes, registry=CollectorRegistry())
    async with outboxes, monitor.running():
        print("all outboxes fail:", (await monitor.health()).status)


async def discovery():
    urls, observed = {"acme": "sqlite:///acme.db"}, []

    async def discover():
        return urls.copy() if urls else no_list()

    settings = Settings.from_mapping({"broker": "memory:", "discovery": {"interval": "1h"}})
    outboxes = Outboxes(settings, discover=discover, observers=[observed.append])
    print("before it is open:", list(outboxes))
    async with outboxes:
        urls["globex"] = "sqlite:///globex.db"
        print("before a refresh:", list(outboxes))
        await outboxes.open("globex")
        print("after `open`:", sorted(outboxes))
        before = outboxes["acme"]
        await outboxes.refresh()
        print("the same URL keeps its outbox:", outboxes["acme"] is before)
        urls["acme"] = "sqlite:///shop.db"
        await outboxes.refresh()
        print("a changed URL:", outboxes["acme"].settings.store)
        del urls["globex"]
        await outboxes.refresh()
        urls.clear()
        with suppress(OSError, PostroomError):
            await outboxes.refresh()
        print("after a failure:", list(outboxes))
    print("removed:", {"globex"} <= {one.outbox for one in observed if is_removal(one)})
    try:
        async with Outboxes(settings, discover=discover):
            print("a failure at startup is ignored")
    except (OSError, PostroomError):
        print("a failure at startup is raised")


def is_removal(event):
    return isinstance(event, events.OutboxRemoved)


if __name__ == "__main__":
    if sys.argv[1:]:
        for tenant in ["globex", "acme"]:
            put(Outboxes.from_settings(), tenant, "customer-1", "customer-2", "fails-3", "fails-4")
    else:
        Path("postroom.toml").write_text(SETTINGS)
        commands()
        asyncio.run(probes())
        asyncio.run(discovery())
