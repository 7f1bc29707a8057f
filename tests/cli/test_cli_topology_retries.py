"""`topology --apply` creates no subscriptions while a relay could publish between two of them."""

import asyncio
from uuid import uuid4

import pytest

from postroom import Message, Postroom, Settings
from tests.support.servers import needed, servicebus_servers, sns_servers

SERVERS = [*needed(sns_servers(), "moto"), *needed(servicebus_servers(), "Service Bus")]


@pytest.mark.parametrize("server", SERVERS)
def test_subscriptions_wait_until_a_retrying_relay_has_stopped(shop, server):
    topic = f"t{uuid4().hex[:10]}"
    settings = Settings.load(environ={"POSTROOM_BROKER": server.url})

    def apply(name, *flags):
        group = f"--group={name}-billing={name}"
        return shop.cli("topology", group, "--apply", *flags, POSTROOM_BROKER=server.url)

    async def try_to_publish():
        async with Postroom(settings) as app:
            relay = app.relay()
            await relay.step()
            return relay.name

    async def leave(relay):
        async with Postroom(settings) as app:
            await app.store.leave(relay)

    shop.put(Message(type=topic, topic=topic, payload=b"{}"))
    asyncio.run(leave(asyncio.run(try_to_publish())))
    shop.lease("running", {"default": True})

    refused = apply(topic)

    assert refused.code == 2
    assert "relays (running) are retrying" in refused.err
    assert apply(f"{topic}-other").code == 0
    assert apply(topic, "--force").code == 0
    asyncio.run(leave("running"))
    assert apply(topic).code == 0
