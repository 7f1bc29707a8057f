"""Empty databases and brokers, and a system that runs on them."""

from contextlib import ExitStack, closing
from dataclasses import dataclass

import pytest

from tests.brokers.redis.fixtures import forget
from tests.changes.application import Service
from tests.changes.system import System
from tests.support import kafka, postgresql, rabbitmq
from tests.support.servers import (
    kafka_servers,
    missing,
    needed,
    postgresql_servers,
    rabbitmq_servers,
    redis_servers,
)


@dataclass(frozen=True, slots=True, kw_only=True)
class Broker:
    url: str
    sandbox: kafka.Sandbox | rabbitmq.Sandbox | None


@pytest.fixture(params=needed(postgresql_servers(), "PostgreSQL"))
def new_database(request):
    with ExitStack() as stack:
        yield lambda: stack.enter_context(postgresql.database(request.param.url))


@pytest.fixture
def prefix():
    return kafka.sandbox("").prefix


@pytest.fixture
def new_broker(prefix):
    def create(kind):
        if kind == "redis":
            url = servers[0].url if (servers := redis_servers()) else missing("Redis")
            stack.callback(forget, url, f"{prefix}test")
            return Broker(url=f"{url}?prefix={prefix}test", sandbox=None)
        servers = rabbitmq_servers() if kind == "rabbitmq" else kafka_servers()
        url = servers[0].url if servers else missing({"rabbitmq": "RabbitMQ"}.get(kind, "Kafka"))
        if kind == "rabbitmq":
            sandbox = stack.enter_context(rabbitmq.sandbox(url))
            return Broker(url=sandbox.url, sandbox=sandbox)
        kafka.wait(url)
        options = f"group_prefix={prefix}&partitions=3"
        return Broker(url=f"{url}?{options}", sandbox=kafka.Sandbox(url, prefix))

    with ExitStack() as stack:
        yield create


@pytest.fixture(params=["rabbitmq", "kafka"])
def broker(request, new_broker):
    return new_broker(request.param)


@pytest.fixture
def system(tmp_path, new_database, new_broker):  # noqa: ARG001 - they must outlive the processes
    with closing(System(tmp_path)) as system:
        yield system


@pytest.fixture
def shop(system, new_database, broker, prefix):
    """The first release: one consumer handles both kinds, and each kind has its own topic."""
    return Service(
        database=new_database(),
        broker=broker.url,
        prefix=prefix,
        faults=str(system.faults),
        consumers={"orders": ["placed", "paid"]},
        routes=[{"name": "events", "types": [f"{prefix}*"]}],
    )
