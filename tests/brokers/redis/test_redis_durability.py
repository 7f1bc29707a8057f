"""Nothing is published to a Redis that is set up to lose confirmed messages."""

import pytest

from postroom import Postroom, events
from postroom.brokers.redis import RedisBroker
from postroom.drivers import open_broker
from postroom.errors import BrokerUnavailable
from tests.brokers.redis.fixtures import (
    TOPIC,
    ask,
    ids,
    kinds,
    message,
    outcome,
    pings,
    prepared,
)
from tests.support.waiting import until

EVICTING = {"maxmemory": "100mb", "maxmemory_policy": "allkeys-lru"}


async def test_messages_wait_in_the_outbox_until_the_server_would_keep_them(serve, tmp_path):
    server, seen = serve(persistent=True, appendonly="no"), []
    url = f"{server.url}?missing_stream=create"
    app = Postroom.from_url(f"sqlite:///{tmp_path}/shop.db", broker=url, observers=[seen.append])
    async with app:
        await app.store.migrate()
        with app.begin() as session:
            for number in range(20):
                app.put(session, {"number": number}, type=TOPIC)

        async with app.running_relay():
            await until(lambda: any("accept_losses=true" in repr(event) for event in seen))
            assert await ids(server.url, f"postroom:{TOPIC}") == []
            assert not any(isinstance(event, events.Sent) for event in seen)

            await ask(server.url, "CONFIG", "SET", "appendonly", "yes")

            async def are_all_published():
                return len(await ids(server.url, f"postroom:{TOPIC}")) == 20

            await until(are_all_published)


@pytest.mark.parametrize(
    ("settings", "fix"),
    [({"appendonly": "no"}, "appendonly yes"), (EVICTING, "maxmemory-policy noeviction")],
)
async def test_only_publishing_is_refused_and_the_url_can_accept_it(client, serve, settings, fix):
    server = serve(**settings)
    broker = await prepared(client, server.url)
    accepting = await prepared(client, server.url, accept_losses=True)

    assert await pings(broker)
    assert kinds(await outcome(broker, message("a"))) == [BrokerUnavailable]
    assert not await pings(broker)
    assert [fix in problem.fix for problem in await broker.diagnose()] == [True]
    assert await outcome(accepting, message("a")) == [None]
    assert await accepting.diagnose() == []


@pytest.mark.parametrize(
    ("query", "info", "is_refused"),
    [
        ("", {}, False),
        ("", {"aof_enabled": "0"}, True),
        ("?replicas=1", {"aof_enabled": "0"}, False),
        ("?replicas=1", EVICTING, True),
        ("", EVICTING | {"maxmemory": "0"}, False),
        ("", EVICTING | {"maxmemory_policy": "volatile-lru"}, False),
        ("?accept_losses=true", EVICTING | {"aof_enabled": "0"}, False),
    ],
)
def test_only_a_certain_risk_is_refused(query, info, is_refused):
    broker = open_broker(f"redis://127.0.0.1{query}")

    assert isinstance(broker, RedisBroker)
    assert bool(broker._publish_options.loss_risk(info)) == is_refused
