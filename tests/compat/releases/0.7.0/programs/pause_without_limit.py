"""Where no delivery limit applies, a paused consumer unsubscribes and returns its messages.

docs/explain/consumer.md: "There is no limit on Kafka, Redis, the embedded broker, classic queues,
Service Bus sessions, and SQS or NATS without those settings. The worker unsubscribes at once in an
operator's pause."
docs/reference/cli.md: "A paused consumer unsubscribes, so its broker treats it as stopped"
docs/reference/cli.md: "Pausing a route does not pause its local consumers"
Servers: rabbitmq

Expected output:

    classic queue: the running handler finished, and five messages wait: [0]
      after the resume: [0, 1, 2, 3, 4, 5] in attempts {1}
    embedded broker: the running handler finished, and five messages wait: [0]
      after the resume: [0, 1, 2, 3, 4, 5] in attempts {1}
    a paused route: mailed [1], its own row is ready
"""

import asyncio
import os
from functools import partial

import pika
from shell import eventually

from postroom import Postroom, Query, Route, Settings, State, events
from postroom.operations import Operations

URL = os.environ["RABBITMQ_URL"]


def on_rabbitmq(_app):
    with pika.BlockingConnection(pika.URLParameters(URL.partition("?")[0])) as connection:
        queue = connection.channel().queue_declare("postroom.billing", passive=True).method
    return queue.message_count, queue.consumer_count


async def on_embedded(app):
    (queue,) = (queue for queue in await app.broker.queues() if queue.group == "billing")
    return queue.ready, queue.out


async def pause_with_prefetched_messages(title, broker, read):
    app = Postroom(Settings(store="memory:", broker=broker), observers=[])
    observed, started, attempts, release = [], [], [], asyncio.Event()
    billing = app.consumer(
        "billing", begin=app.store.begin, poll="20ms", observers=[observed.append]
    )

    @billing.on("order", into=int)
    async def bill(number, context):
        started.append(number)
        attempts.append(context.attempt)
        await release.wait()

    async def state():
        result = read(app)
        return await result if asyncio.iscoroutine(result) else result

    async def has_returned_them():
        return await state() == (5, 0)

    async with app, app.running_consumer(billing):
        with app.store.begin() as transaction:
            app.put(transaction, *range(6), type="order", key="42")
        async with app.running_relay():
            await eventually(lambda: started)
            await eventually(partial(is_sent, app))
        await Operations(app).pause("billing", actor="ada")
        await eventually(lambda: any(isinstance(one, events.OperatorPaused) for one in observed))
        release.set()
        await eventually(has_returned_them)
        print(f"{title}: the running handler finished, and five messages wait:", started)
        await Operations(app).resume("billing", actor="ada")
        await eventually(lambda: len(started) == 6)
    print("  after the resume:", started, "in attempts", set(attempts))


async def is_sent(app):
    return not await app.store.find(Query(states=[State.READY]), limit=1)


async def pause_a_route():
    route = Route(name="orders", types=["order"], consumers=["mail"], publish=True)
    app = Postroom(Settings(store="memory:", broker="memory:", routes=(route,)), observers=[])
    mail, mailed = app.consumer("mail", begin=app.store.begin, broker=None), []
    mail.on("order", into=int)(mailed.append)
    async with app:
        await Operations(app).pause(route="orders", actor="ada")
        with app.store.begin() as transaction:
            app.put(transaction, 1, type="order")
        async with app.running_relay(), app.running_consumer(mail):
            await eventually(lambda: mailed)
        (entry,) = await app.store.find(Query(route="orders"), limit=2)
    print(f"a paused route: mailed {mailed}, its own row is {entry.state}")


async def main():
    classic = f"{URL}{'&' if '?' in URL else '?'}queue_type=classic&declare=true"
    await pause_with_prefetched_messages("classic queue", classic, on_rabbitmq)
    await pause_with_prefetched_messages("embedded broker", "sqlite:///broker.db", on_embedded)
    await pause_a_route()


asyncio.run(main())
