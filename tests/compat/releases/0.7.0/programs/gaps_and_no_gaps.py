"""Deleting handled messages is no gap; deleting unread ones is, until an operator clears it.

A relay's duplicate stays a duplicate on each of these brokers.

docs/reference/recovery.md: "A new group's start, an operator's reset of its position, and the
deletion of handled messages are no gaps."
docs/guides/reconcile.md: "It shows while the consumer is down, and the consumer records it in its
audit log when it reads on. The problem stays until you clear it"
docs/guides/reconcile.md: "It delivers nothing, and a later gap shows again."
docs/explain/guarantees.md: "takes effect once in each consumer that has an inbox"
Servers: kafka nats redis

Expected output:

    kafka: 3 handled, 1 duplicate, 0 dead
      handled ones deleted: a gap of 0, problem: False
      unread ones deleted: a gap of 3
      after it has read on: a gap of 3
    nats: 3 handled, 1 duplicate, 0 dead
      handled ones deleted: a gap of 0, problem: False
      unread ones deleted: a gap of 3, problem: True
      after it has read on: a gap of 3, problem: True
    redis: 3 handled, 1 duplicate, 0 dead
      handled ones deleted: a gap of 0, problem: False
      status --check: 0
      unread ones deleted: a gap of 3, problem: True
      after it has read on: a gap of 3, problem: True
      status --check: 1
      --clear-gaps: 0, 3 cleared, a gap of 0, problem: False
      a later loss: a gap of 2, problem: True
"""

import asyncio
import json
import os
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from uuid import uuid4

import nats
from confluent_kafka import TopicPartition
from confluent_kafka.admin import AdminClient
from redis import Redis
from shell import DEADLINE, eventually, postroom

from postroom import Postroom, Query, Route, Settings, State, events
from postroom.connections import sqlite3_transactions
from postroom.operations import Operations, Selection

NAME = os.environ.setdefault("SHOP_NAME", f"gaps-{uuid4().hex[:12]}")
URLS = {
    "kafka": f"{os.environ['KAFKA_URL']}?group_prefix={NAME}-&partitions=1",
    "nats": f"{os.environ['NATS_URL']}?stream={NAME}",
    "redis": f"{os.environ['REDIS_URL']}?prefix={NAME}",
}
KAFKA = {"bootstrap.servers": os.environ["KAFKA_URL"].removeprefix("kafka://")}
START = datetime.now(UTC) - timedelta(hours=1)
observed = []


def application(kind):
    route = Route(topic=NAME)
    shop = Postroom(
        Settings(store=f"sqlite:///{kind}.db", broker=URLS[kind], routes=(route,)),
        observers=[observed.append],
    )
    billing = shop.consumer("billing", begin=sqlite3_transactions(f"{kind}.db"))
    billing.on("order", into=int)(lambda _number: None)
    return shop


async def delete_messages(kind):
    if kind == "kafka":
        admin = AdminClient(KAFKA)
        for future in admin.delete_records([TopicPartition(NAME, 0, -1)]).values():
            future.result(DEADLINE)
    elif kind == "nats":
        async with await nats.connect(os.environ["NATS_URL"]) as client:
            await client.jetstream(timeout=DEADLINE).purge_stream(NAME)
    else:
        with Redis.from_url(os.environ["REDIS_URL"]) as client:
            client.xtrim(f"{NAME}:{NAME}", 0, approximate=False)


async def remove_topology():
    admin = AdminClient(KAFKA)
    with suppress(Exception):
        admin.delete_topics([NAME])[NAME].result(DEADLINE)
    async with await nats.connect(os.environ["NATS_URL"]) as client:
        for suffix in ["", "-dead", "-tries"]:
            with suppress(Exception):
                await client.jetstream().delete_stream(NAME + suffix)
    with Redis.from_url(os.environ["REDIS_URL"]) as client:
        client.delete(NAME, *client.keys(f"{NAME}*"))


def count(kind):
    return sum(isinstance(event, kind) for event in observed)


async def send(shop, amount):
    async def is_sent():
        return not await shop.store.find(Query(states=[State.READY]), limit=1)

    with sqlite3_transactions(shop.store.path)() as connection:
        shop.put(connection, *range(amount), type="order", key="42")
    async with shop.running_relay():
        await eventually(is_sent)


async def state(shop):
    status = await Operations(shop).status()
    is_problem = any(finding.code == "messages_lost" for finding in status.findings)
    count = sum(gap.count for gap in status.gaps)
    # Kafka's offsets may have been a transaction's markers, so the loss need not be certain.
    is_judged = not (count and shop.settings.broker == URLS["kafka"])
    return f"a gap of {count}" + f", problem: {is_problem}" * is_judged


def command(kind, line):
    variables = os.environ | {"SHOP_BROKER": kind}
    result = postroom("--app", "program:app", *line.split(), "--json", check=False, env=variables)
    return result.returncode, json.loads(result.stdout)


async def lose_messages(kind):
    observed.clear()
    async with application(kind) as shop:
        (billing,) = shop.consumers
        await shop.store.migrate()
        await shop.broker.apply_topology({"billing": [NAME]})
        await send(shop, 2)
        async with shop.running_consumer(billing):
            await eventually(lambda: count(events.Acknowledged) == 2)
            await Operations(shop).replay_sent(Selection(since=START), limit=1).apply(actor="ada")
            await send(shop, 1)
            await eventually(lambda: count(events.Acknowledged) == 4)
        handled, duplicates = count(events.Committed), count(events.Duplicate)
        dead = count(events.DeadLettered)
        print(f"{kind}: {handled} handled, {duplicates} duplicate, {dead} dead")
        await delete_messages(kind)
        print("  handled ones deleted:", await state(shop))
        if kind == "redis":
            print("  status --check:", command(kind, "status --check")[0])

        await send(shop, 3)
        await delete_messages(kind)
        await send(shop, 1)
        print("  unread ones deleted:", await state(shop))

        async def is_recorded():
            return any(record.action == "gap" for record in await Operations(shop).audit())

        async with shop.running_consumer(billing):
            await eventually(lambda: count(events.Acknowledged) == 5)
            await eventually(is_recorded)
        print("  after it has read on:", await state(shop))
        if kind == "redis":
            print("  status --check:", command(kind, "status --check")[0])
            code, result = command(kind, "reconcile --clear-gaps --yes")
            print(f"  --clear-gaps: {code}, {result['cleared']} cleared,", await state(shop))
            await send(shop, 2)
            await delete_messages(kind)
            print("  a later loss:", await state(shop))


async def main():
    try:
        for kind in URLS:
            await lose_messages(kind)
    finally:
        await remove_topology()


if __name__ == "__main__":
    asyncio.run(main())
else:
    app = application(os.environ["SHOP_BROKER"])
