"""The delayed retries of a deleted group do not block those of other groups."""

from datetime import timedelta

import pytest
from pamqp import commands

from tests.brokers.rabbitmq.fixtures import TOPIC, clients, do, message, outcome, receive
from tests.support.rabbitmq import sandbox
from tests.support.servers import needed, rabbitmq_servers

DELAY = timedelta(seconds=6.4)


@pytest.mark.soak
@pytest.mark.parametrize("server", needed(rabbitmq_servers(), "RabbitMQ"))
@pytest.mark.parametrize("removal", ["drop_group", "queue.delete"])
async def test_retries_return_after_another_group_is_deleted(server, removal):
    with sandbox(server.url) as vhost:
        async with clients(vhost.url) as client:
            await (broker := client()).open()
            await broker.apply_topology({"billing": [TOPIC], "old": ["old"]})
            await outcome(broker, message("a"), *(message(str(n), topic="old") for n in range(40)))
            async with broker.subscribe(["old"], group="old", prefetch=40) as box:
                for _ in range(40):
                    await (await receive(box)).retry(DELAY, "later")

            if removal == "drop_group":
                await do(
                    vhost.url, commands.Exchange.Delete(exchange="postroom.delay.quorum.discard")
                )
                await broker.drop_group("old")
            else:
                await do(vhost.url, commands.Queue.Delete(queue="postroom.old"))

            async with broker.subscribe([TOPIC], group="billing", prefetch=1) as box:
                await (await receive(box)).retry(DELAY, "later")
                assert (await receive(box)).attempt == 2
