"""The broker suite with its hooks for Azure Service Bus."""

import math
from collections.abc import AsyncIterator
from datetime import timedelta
from pathlib import Path
from uuid import uuid4

import pytest
import pytest_asyncio

from postroom.broker import Broker
from postroom.brokers.servicebus import ServiceBusBroker
from postroom.brokers.servicebus.management import BASIC, Management
from postroom.drivers import open_broker
from postroom.errors import BrokerError, RefusedForNow, SettingsError
from postroom.testing.conformance.broker_stage import Stage
from postroom.testing.conformance.broker_suite import BrokerSuite


class ServiceBusSuite(BrokerSuite):
    """Subclass it with `url` and `sessions`. Each test deletes the topics that it created."""

    sessions: bool
    reorders_keys = True
    short_lock = timedelta(seconds=5)
    """The shortest lock that Azure allows."""

    def url(self) -> str:
        """Return the namespace's URL or connection string."""
        raise NotImplementedError

    def make_broker(self, directory: Path) -> Broker:  # noqa: ARG002 - no files
        return open_broker(
            self.url(),
            sessions=self.sessions,
            declare=True,
            lock_duration=self._lock,
            max_message_bytes=200_000,
        )

    async def sever(self, broker: Broker) -> None:
        """Stop renewing locks."""
        assert isinstance(broker, ServiceBusBroker)
        for subscription in broker._subscriptions:  # noqa: SLF001
            for receiver in subscription.receivers:
                vars(receiver).update(_renew_at=math.inf, _renewal=lambda _until: math.inf)

    @pytest_asyncio.fixture(autouse=True)
    async def _management(self, request: pytest.FixtureRequest) -> AsyncIterator[Management]:
        """End the run with one message if the namespace cannot be used."""
        waits_for_expiry = "frozen" in request.node.name or "outage" in request.node.name
        self._lock = self.short_lock if waits_for_expiry else None
        self.delivery_lease = self._lock or timedelta(minutes=1)
        problem = "the URL is not one of Service Bus"
        try:
            broker = open_broker(self.url())
        except SettingsError as error:
            problem = error.reason
        else:
            if isinstance(broker, ServiceBusBroker):
                await broker.open()
                try:
                    management = broker._management  # noqa: SLF001
                    assert management is not None
                    if not (problem := await _problem(management)):
                        yield management
                        return
                finally:
                    await broker.close()
        pytest.exit(problem, pytest.ExitCode.USAGE_ERROR)

    @pytest_asyncio.fixture(autouse=True)
    async def _own_topics(self, _management: Management, stage: Stage) -> AsyncIterator[None]:
        stage.topic = f"postroom-test-{uuid4().hex}"
        yield
        usual = (stage.topic + suffix for suffix in ("", "-other", "-wanted", "-new"))
        for topic in stage.found_topics.union(usual):
            await _delete(_management, topic)

    async def test_a_topic_without_groups_takes_messages_or_says_no(self, stage: Stage) -> None:
        """Messages are refused for a missing topic, and for one without subscriptions."""
        assert await stage.attempt(stage.message("a")) == [RefusedForNow]
        await stage.found(topics=[f"{stage.topic}-other"])
        assert isinstance(stage.broker, ServiceBusBroker)
        await stage.broker.drop_group("billing", [f"{stage.topic}-other"])

        message = stage.message("b", topic=f"{stage.topic}-other")
        assert await stage.attempt(message) == [RefusedForNow]


async def _problem(management: Management) -> str:
    try:
        await management.entity("postroom-test", is_queue=False)
        return "tier Basic has no topics" if await management.tier() == BASIC else ""
    except BrokerError as error:
        return error.reason


async def _delete(management: Management, topic: str) -> None:
    await management.delete(f"topic {topic}", lambda sdk: sdk.delete_topic(topic))
