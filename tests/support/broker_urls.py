"""The URL of each broker, with options that make it notice an outage soon."""

from collections.abc import AsyncIterator
from datetime import timedelta
from uuid import uuid4

import pytest
from _pytest.mark import ParameterSet

from postroom.policies.retry import Backoff
from postroom.relay import RelayOptions
from tests.brokers.redis.fixtures import forget
from tests.support import nats, rabbitmq
from tests.support.servers import nats_servers, needed, rabbitmq_servers, redis_servers

SOON = Backoff(initial=timedelta(milliseconds=20), maximum=timedelta(milliseconds=200))
OPTIONS = RelayOptions(
    lease=timedelta(seconds=6),
    renewal=timedelta(seconds=1),
    publish_timeout=timedelta(seconds=1),
    poll=timedelta(milliseconds=100),
    probe=SOON,
)
BOTH = ("route default", "consumer billing")
SERVERS = {
    "rabbitmq": needed(rabbitmq_servers(), "RabbitMQ"),
    "nats": needed(nats_servers(), "NATS"),
    "redis": needed(redis_servers()[:1], "Redis"),
}


@pytest.fixture(
    params=[
        pytest.param((name, *server.values), id=name, marks=server.marks)
        for name, servers in SERVERS.items()
        for server in servers
        if isinstance(server, ParameterSet)
    ]
)
async def broker(request: pytest.FixtureRequest) -> AsyncIterator[tuple[str, str]]:
    """The address of a broker, with options by which it notices soon that nobody answers."""
    kind, server = request.param
    match kind:
        case "rabbitmq":
            with rabbitmq.sandbox(server.url) as vhost:
                yield f"{vhost.url}?heartbeat=1s&connect_timeout=1s", "orders"
        case "nats":
            names = nats.sandbox(server.url)
            options = f"stream={names.stream}&subjects={names.topic}&heartbeat=1s"
            yield f"{server.url}?{options}&connect_timeout=1s", names.topic
            await names.remove()
        case _:
            prefix = f"health-{uuid4().hex[:8]}"
            yield f"{server.url}?prefix={prefix}&connect_timeout=1s", "orders"
            forget(server.url, prefix)
