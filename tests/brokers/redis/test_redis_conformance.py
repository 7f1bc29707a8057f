"""The Redis driver keeps the contract, on Redis and on Valkey."""

from collections.abc import Iterator
from datetime import timedelta
from pathlib import Path
from typing import Literal
from uuid import uuid4

import pytest

from postroom.broker import Broker
from postroom.brokers.redis import RedisBroker
from postroom.testing.conformance.broker_suite import BrokerSuite
from tests.brokers.redis.faults import RedisFaults
from tests.brokers.redis.fixtures import forget, freeze
from tests.brokers.repeated_cases import CORE_TESTS, LATE_ANSWERS, SLOW_CASES


class RedisSuite(RedisFaults, BrokerSuite):
    """With names of its own for every test."""

    missing_stream: Literal["refuse", "create"] = "refuse"
    delete_acked = False
    single_active_consumer = True
    delivery_lease = timedelta(seconds=1)

    @pytest.fixture(autouse=True)
    def _create_sandbox(self, redis_url: str) -> Iterator[None]:
        self.url = redis_url
        self.prefix = f"test-{uuid4().hex[:12]}"
        yield
        forget(redis_url, self.prefix)

    def make_broker(self, directory: Path) -> Broker:
        """Return another client of the same server."""
        del directory
        return RedisBroker(
            self.reachable(self.url),
            prefix=self.prefix,
            declare=True,
            missing_stream=self.missing_stream,
            delete_acked=self.delete_acked,
            single_active_consumer=self.single_active_consumer,
            lease=self.delivery_lease,
            max_message_bytes=100_000,
        )

    async def sever(self, broker: Broker) -> None:
        """Freeze its consumers."""
        assert isinstance(broker, RedisBroker)
        await freeze(broker)


@pytest.mark.soak_cases(*LATE_ANSWERS, *SLOW_CASES)
class TestStreams(RedisSuite):
    """The default options."""


@pytest.mark.soak_except(*CORE_TESTS)
class TestStreamsMadeByPublishing(RedisSuite):
    """A topic that nobody receives is kept; what is done is deleted."""

    missing_stream: Literal["refuse", "create"] = "create"
    delete_acked = True

    @pytest.fixture
    def redis_url(self, one_redis_url: str) -> str:
        """One server is enough for what differs here."""
        return one_redis_url


@pytest.mark.soak_except(*CORE_TESTS)
class TestUnordered(RedisSuite):
    """All consumers of a group receive."""

    single_active_consumer = False


del RedisSuite, BrokerSuite  # their tests run in the classes above
