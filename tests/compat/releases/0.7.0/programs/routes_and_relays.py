"""What a route's options do, when a relay's commands end, and what a prune archives.

docs/reference/settings.md: "A catch-all `default` route comes last, unless you define one with that
name."
docs/reference/settings.md: "`keep_sent` | `true` | keep sent messages until pruned; `false` deletes
them immediately"
docs/explain/ordering.md: "for a scheduled message, which blocks nothing and takes its place in the
order when it is due."
docs/explain/ordering.md: "for an expired message, which becomes dead and never blocks its key."
docs/guides/domain-events.md: "It acknowledges the broker's copy as a duplicate"
docs/guides/domain-events.md: "`app.cancel` and `app.move` change all rows of a scheduled message,
and count them as one message."
docs/drivers/embedded-broker.md: "A group is created by its first subscription, and receives every
retained message."
docs/reference/cli.md: "If routes that this relay does not serve have unsent messages, it lists them
and exits with 1."
docs/guides/archive.md: "Files are readable only by their owner."

Expected output:

    init: 0
    relay --until-empty --config without-audit.toml: 1 sent=1 unserved={'trail': 1}
    relay --until-empty: 0 sent=1 waiting=1
      topics: {'default': ['order'], 'audit': ['audit.login']}
    prune --sent-older-than 1ms --archive archive: 0 sent=2
      archived: a1 o1 600
    replay --archive archive --since 1d --type order --yes: 0 count=1
    replay --archive archive --since 1d --type order --yes: 0 count=0
    pause --route default: 0 changed=True
    relay --until-empty: 1 sent=0
    too large, {}: large=dead next=sent other=sent
    too large, {'on_dead': 'park'}: large=dead next=held other=sent
    rows with keep_sent = false: 0
    after an hour: later=scheduled expired=dead first=sent
    sent: first later last
    rows of one put: ['inbox:mail', 'orders'], cancelled: 1
    handled: mail:m1 late:m1
"""

import asyncio
import gzip
import json
import stat
import sys
from datetime import UTC, datetime, timedelta
from pathlib import Path

from shell import drain, eventually, forked

from postroom import Message, Postroom, Query, Route, Settings, events
from postroom.brokers.memory import MemoryBroker
from postroom.connections import sqlite3_transactions
from postroom.stores.memory import MemoryStore
from postroom.testing.clock import ManualClock

SETTINGS = """
store = "sqlite:///shop.db"
broker = "sqlite:///broker.db"
"""
AUDIT = """
[[routes]]
name = "trail"
types = ["audit.*"]
broker = "audit"

[brokers]
audit = "sqlite:///audit.db"
"""
HOUR = timedelta(hours=1)


def put(app, *messages, **options):
    with app.store.begin() as transaction:
        return app.put(transaction, *messages, **options)


def order(message_id, **fields):
    return Message(**{"id": message_id, "type": "order", "key": "42", "payload": b"{}"} | fields)


async def states(app):
    return " ".join(
        f"{one.message.id}={one.state}" for one in await app.store.find(Query(), limit=9)
    )


async def steps(app):
    relay = app.relay()
    for _ in range(4):
        await relay.step()


async def refusals():
    for options in [{}, {"on_dead": "park"}]:
        settings = Settings(
            store="memory:",
            broker="sqlite:///small.db?max_message_bytes=10",
            routes=(Route(**options),),
        )
        async with Postroom(settings, observers=[]) as app:
            put(app, order("large", payload=b"0" * 11), order("next"), order("other", key="43"))
            await steps(app)
            print(f"too large, {options}:", await states(app))
    settings = Settings.from_mapping(
        {"store": "memory:", "broker": "sqlite:///small.db", "retention": {"keep_sent": False}}
    )
    async with Postroom(settings, observers=[]) as app:
        put(app, order("sent"))
        await steps(app)
        print("rows with keep_sent = false:", len(await app.store.find(Query(), limit=9)))


async def times():
    clock, sent = ManualClock(datetime.now(UTC)), []

    def observe(event):
        if isinstance(event, events.Sent):
            sent.append(event.entry.message.id)

    drivers = {"store": MemoryStore(clock=clock), "broker": MemoryBroker(clock=clock)}
    app = Postroom(Settings(), observers=[observe], **drivers)
    async with app, app.broker.subscribe(["order"], group="billing", prefetch=1):
        now = clock.now()
        put(app, order("later", deliver_at=now + 2 * HOUR))
        put(app, order("expired", expires_at=now + HOUR / 2), order("first"))
        clock.advance(HOUR)
        async with app.running_relay():
            await eventually(lambda: sent)
        print("after an hour:", await states(app))
        clock.advance(2 * HOUR)
        put(app, order("last"))
        async with app.running_relay():
            await eventually(lambda: len(sent) == 3)
        print("sent:", *sent)


async def local_and_published():
    route = Route(name="orders", types=["order"], consumers=["mail"], publish=True)
    observed = []
    app = Postroom(
        Settings(store="memory:", broker="sqlite:///shared.db", routes=(route,)),
        observers=[observed.append],
    )
    handled = []
    mail = app.consumer("mail", begin=app.store.begin)
    mail.on("order")(lambda received, context: handled.append(f"{context.consumer}:{received.id}"))
    async with app:
        (later,) = put(app, order("later", deliver_at=datetime.now(UTC) + HOUR))
        print(
            "rows of one put:",
            sorted(row.route for row in await app.store.find(Query(), limit=9)),
            end=", ",
        )
        with app.store.begin() as transaction:
            print("cancelled:", app.cancel(transaction, later.id))
        put(app, order("m1"))
        await drain(app)
        late = app.consumer("late", begin=app.store.begin)
        late.on("order")(
            lambda received, context: handled.append(f"{context.consumer}:{received.id}")
        )
        await drain(app)
    print("handled:", *handled)


def command(line, *names):
    result = forked(f"postroom {line} --json")
    document = json.loads(result.stdout)
    print(f"{line}: {result.returncode}", *(f"{name}={document[name]}" for name in names))
    return document


def put_three():
    app = Postroom.from_settings()
    with sqlite3_transactions("shop.db")() as connection:
        app.put(connection, order("o1"), order("a1", type="audit.login"))
        app.put(connection, order("o2", deliver_at=datetime.now(UTC) + HOUR))


def commands():
    Path("postroom.toml").write_text(SETTINGS + AUDIT)
    Path("without-audit.toml").write_text(SETTINGS)
    command("init")
    forked("python program.py put").check_returncode()
    command("relay --until-empty --config without-audit.toml", "sent", "unserved")
    command("relay --until-empty", "sent", "waiting")
    status = json.loads(forked("postroom status --json").stdout)
    brokers = {"default": status["broker"]} | status["brokers"]
    print(
        "  topics:",
        {name: [queue["topic"] for queue in one["queues"]] for name, one in brokers.items()},
    )
    command("prune --sent-older-than 1ms --archive archive", "sent")
    (path,) = Path("archive").glob("*.gz")
    archived = [json.loads(line)["id"] for line in gzip.decompress(path.read_bytes()).splitlines()]
    print("  archived:", *sorted(archived), f"{stat.S_IMODE(path.stat().st_mode):o}")
    for _ in range(2):
        command("replay --archive archive --since 1d --type order --yes", "count")
    command("pause --route default", "changed")
    command("relay --until-empty", "sent")


if sys.argv[1:]:
    put_three()
else:
    commands()
    for part in [refusals, times, local_and_published]:
        asyncio.run(part())
