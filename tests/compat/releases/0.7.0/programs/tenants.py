"""Tenants with their own databases and queues, one that is discovered, and one that is down.

docs/guides/outboxes.md: "The relay adds the outbox's name to every message, in the header
`postroom-outbox`, and a handler reads the name as `context.tenant`."
docs/guides/outboxes.md: "With `per_outbox`, the relay publishes to `acme.shop.order-placed`, and
the tenant's consumer subscribes as the group `billing@acme`."
docs/guides/outboxes.md: "Discovered outboxes exist only inside `async with outboxes`."
docs/reference/outboxes.md: "If `store` is set as well as `[outboxes]`, it is one more outbox,
called `default` or the value of `outbox_name`."
docs/reference/cli.md: "An unreachable or unmigrated outbox is reported and stops no other."
docs/reference/cli.md: "Other commands exit with 3 (`doctor` with 1)"
docs/reference/cli.md: "Other commands use the setting `store`, and say so; if it is not set, they
list the outboxes and exit with 2."

Expected output:

    init: 0 ['acme', 'globex']
    run: 0 {'sent': 4, 'handled': 2, 'dead': 2}
    acme 42 acme.shop.order-placed acme
    globex 42 globex.shop.order-placed globex
    dead: 0 ['acme', 'globex']
    find: 0 ['acme', 'globex']
    discard in one outbox: 0 1
    status of acme: 0 ['billing@acme']
    status of globex: 1 ['billing@globex']
    an unknown outbox: 2
    a command for one store: 2
    with an unmigrated outbox: 3 {'acme': False, 'globex': False, 'initech': True} doctor: 1
    with a store: ['acme', 'default'] ['acme', 'shop']
    equal URLs: SettingsError
    names: nothing SettingsError SettingsError
    discovered: ['acme', 'globex', 'hooli']
    hooli 7 hooli.shop.order-placed hooli
"""

import asyncio
import json
import sys
from pathlib import Path

from shell import eventually, forked, raised, sql

from postroom import Outboxes, Settings, TenantConsumer
from postroom.connections import sqlite3_transactions

SETTINGS = """
broker = "sqlite:///broker.db"

[outboxes]
acme = "sqlite:///acme.db"
globex = "sqlite:///globex.db"

[[routes]]
name = "orders"
types = ["shop.*"]
per_outbox = true
"""


def begin_for(tenant):
    return sqlite3_transactions(f"{tenant}.db")


billing = TenantConsumer("billing", begin_for=begin_for, errors={LookupError: "dead"})


@billing.on("shop.order-placed")
def bill(order, context):
    if order.key == "fails":
        raise LookupError
    line = f"{context.tenant} {order.key} {order.topic} {order.headers['postroom-outbox']}"
    context.connection.execute("insert into bills values (?)", [line])


def bills(tenant):
    return sql(f"{tenant}.db", "select line from bills order by line")


def command(line):
    result = forked(f"{line} --json")
    return result.returncode, json.loads(result.stdout or "null")


def put(outboxes, tenant, *keys):
    with begin_for(tenant)() as connection:
        for key in keys:
            outboxes[tenant].put(connection, {}, type="shop.order-placed", key=key)


def names(document):
    return sorted(Outboxes(Settings.from_mapping(document)))


def commands():
    code, result = command("postroom init")
    print("init:", code, sorted(result["outboxes"]))
    forked("python program.py put").check_returncode()
    code, result = command("postroom run program:billing --until-empty")
    print("run:", code, {name: result[name] for name in ["sent", "handled", "dead"]})
    print(*bills("acme"), *bills("globex"), sep="\n")

    code, result = command("postroom dead list")
    print("dead:", code, sorted(letter["outbox"] for letter in result["messages"]))
    code, result = command("postroom find --key 42")
    print("find:", code, sorted(found["outbox"] for found in result["messages"]))
    code, result = command("postroom dead discard --from billing --outbox acme --yes")
    print("discard in one outbox:", code, result["count"])
    for outbox in ["acme", "globex"]:
        code, result = command(f"postroom status program:billing --check --outbox {outbox}")
        print(
            f"status of {outbox}:",
            code,
            sorted({queue["group"] for queue in result["broker"]["queues"]}),
        )
    print("an unknown outbox:", command("postroom status --outbox initech")[0])
    print("a command for one store:", forked("postroom schema").returncode)

    unmigrated = "POSTROOM_OUTBOXES__INITECH=sqlite:///initech.db postroom"
    code, result = command(f"{unmigrated} status")
    errors = {name: bool(outbox["error"]) for name, outbox in result["outboxes"].items()}
    print("with an unmigrated outbox:", code, errors, "doctor:", command(f"{unmigrated} doctor")[0])


async def discovery():
    urls = {}
    settings = Settings.load(environ={"POSTROOM_DISCOVERY__INTERVAL": "50ms"})
    outboxes = Outboxes(settings, discover=urls.copy)
    async with outboxes:
        urls["hooli"] = "sqlite:///hooli.db"
        await (await outboxes.open("hooli")).store.migrate()
        print("discovered:", sorted(outboxes))
        stop = asyncio.Event()
        serving = asyncio.gather(outboxes.run_relay(stop), outboxes.run_consumer(billing, stop))
        await asyncio.to_thread(put, outboxes, "hooli", "7")
        print(*await eventually(lambda: bills("hooli")))
        urls.clear()
        await eventually(lambda: "hooli" not in outboxes)
        stop.set()
        await serving


def main():
    Path("postroom.toml").write_text(SETTINGS)
    for tenant in ["acme", "globex", "hooli"]:
        sql(f"{tenant}.db", "create table bills (line)")
    commands()
    acme = {"outboxes": {"acme": "sqlite:///acme.db"}}
    print("with a store:", names(acme | {"store": "sqlite:///shop.db"}), end=" ")
    print(names(acme | {"store": "sqlite:///shop.db", "outbox_name": "shop"}))
    print("equal URLs:", raised(names, acme | {"store": "sqlite:///acme.db"}))
    print(
        "names:",
        *(raised(names, {"outboxes": {name: "memory:"}}) for name in ["a" * 63, "a" * 64, "a.b"]),
    )
    asyncio.run(discovery())


if __name__ == "__main__":
    if sys.argv[1:]:
        for name in ["acme", "globex"]:
            put(Outboxes.from_settings(), name, "42", "fails")
    else:
        main()
