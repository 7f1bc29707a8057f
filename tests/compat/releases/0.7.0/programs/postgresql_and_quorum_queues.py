"""An async service on PostgreSQL, with Postroom's own queue and another team's quorum queue.

docs/upgrading.md: "Bind a quorum queue to the same exchange, and name that."
docs/guides/consumers.md: "The consumer binds the topics of new handlers whenever it subscribes."
docs/reference/settings.md: "`allow_no_subscribers` | `false` | count a message as sent when the
broker drops it for lack of subscribers"
docs/guides/consumers.md: "The invoice, the put and the inbox row commit together after the handler
returns."
docs/guides/middleware.md: "The middleware runs in the handler's thread or asyncio task, and inside
the handler's transaction."
docs/guides/running-work.md: "The progress text is stored as it is, up to 200 characters"
docs/guides/running-work.md: "An attempt, which is one try to handle a message, is long after three
seconds."
Servers: postgresql rabbitmq

Expected output:

    archived ada for globex
    archived backlog for old
    billed ada for acme
    retried for lack of a subscriber: {'unheard'}
    a long attempt: tasks 1 200
"""

import asyncio
import os

import pika
from shell import eventually
from sqlalchemy import text

from postroom import Postroom, Query, Route, Source, State, events
from postroom.operations import Operations

AMQP_URL = os.environ["RABBITMQ_URL"]
routes = [
    Route(name="optional", types=["optional"], allow_no_subscribers=True),
    Route(name="legacy", types=["exported"], queue="legacy.orders"),
]
observed, release = [], asyncio.Event()
url = os.environ["POSTGRESQL_URL"].replace("postgresql://", "postgresql+asyncpg://")
app = Postroom.from_url(url, broker=AMQP_URL, routes=routes, observers=[observed.append])
billing = app.consumer("billing", savepoint_commits=True, errors={LookupError: "dead"})
legacy = app.consumer("legacy", source=Source(queue="legacy.orders"))


@app.middleware
async def set_tenant(context):
    if hasattr(context, "connection"):
        tenant = {"tenant": context.message.headers.get("tenant", "")}
        await context.connection.execute(
            text("select set_config('app.tenant', :tenant, true)"), tenant
        )
    yield


async def write(session, line):
    insert = "insert into bills values (:line || ' for ' || current_setting('app.tenant'))"
    await session.execute(text(insert), {"line": line})


@billing.on("order", into=str)
async def bill(name, context):
    await write(context.connection, f"billed {name}")
    await context.connection.commit()
    await write(context.connection, "discarded")
    await context.connection.rollback()
    if name == "fails":
        raise LookupError
    await context.put(name, type="exported", headers={"tenant": "globex"})


@legacy.on("legacy.orders", into=str)
async def archive(name, context):
    await write(context.connection, f"archived {name}")


@app.task(transaction=False)
async def export(context):
    context.report_progress("p" * 300)
    await release.wait()


async def bills():
    async with app.begin() as session:
        return sorted(await session.scalars(text("select line from bills")))


async def has_all_outcomes():
    seen = {type(event) for event in observed}
    return {events.DeadLettered, events.Retried} <= seen and len(await bills()) == 3


async def main():
    with pika.BlockingConnection(pika.URLParameters(AMQP_URL.partition("?")[0])) as connection:
        channel = connection.channel()
        channel.queue_declare("legacy.orders", durable=True, arguments={"x-queue-type": "quorum"})
        channel.confirm_delivery()
        channel.basic_publish(
            "",
            "legacy.orders",
            b'"backlog"',
            pika.BasicProperties(message_id="b1", headers={"tenant": "old"}),
        )
    async with app:
        await app.store.migrate()
        await app.broker.apply_topology({"billing": ["earlier"]})
        async with app.begin() as session:
            await session.execute(text("create table bills (line text)"))
            (call,) = export.defer(session)
        tasks = next(consumer for consumer in app.consumers if consumer.name == "tasks")
        async with (
            app.running_consumer(billing),
            app.running_consumer(legacy),
            app.running_consumer(tasks),
            app.running_relay(),
        ):
            async with app.begin() as session:
                app.put(session, "ada", "fails", type="order", headers={"tenant": "acme"})
                app.put(session, {}, type="optional")
                app.put(session, {}, type="unheard")
            await eventually(has_all_outcomes)
            await eventually(
                lambda: app.store.find(Query(route="optional", states=[State.SENT]), limit=1)
            )

            async def running_attempts():
                return (await Operations(app).timeline(call.id)).attempts

            (attempt,) = await eventually(running_attempts)
            release.set()
        print(*await bills(), sep="\n")
        print(
            "retried for lack of a subscriber:",
            {one.entry.message.type for one in observed if isinstance(one, events.Retried)},
        )
        print("a long attempt:", attempt.consumer, attempt.attempt, len(attempt.progress))


asyncio.run(main())
