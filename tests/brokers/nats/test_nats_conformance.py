"""The NATS driver keeps the contract."""

from datetime import timedelta
from pathlib import Path

import pytest

from postroom.broker import Broker
from postroom.brokers.nats import NatsBroker
from postroom.testing.conformance.broker_suite import BrokerSuite
from tests.brokers.nats.faults import NatsFaults
from tests.brokers.repeated_cases import LATE_ANSWERS, SLOW_CASES
from tests.support.nats import Sandbox


@pytest.mark.soak_cases(*LATE_ANSWERS, *SLOW_CASES)
class TestNats(NatsFaults, BrokerSuite):
    """With a stream of its own for every test."""

    @pytest.fixture(autouse=True)
    def _create_sandbox(self, jetstream: Sandbox, request) -> None:
        self.sandbox = jetstream
        # A short ack_wait expires under load, so only the test that needs an expiry gets one.
        self.delivery_lease = timedelta(seconds=2 if "frozen" in request.node.name else 30)

    def make_broker(self, directory: Path) -> Broker:
        """Return another client of the same server."""
        del directory
        return NatsBroker(
            self.reachable(self.sandbox.url),
            stream=self.sandbox.stream,
            declare=True,
            ack_wait=self.delivery_lease,
            max_message_bytes=100_000,
        )

    async def sever(self, broker: Broker) -> None:
        """Say no more of what its consumers have in hand."""
        assert isinstance(broker, NatsBroker)
        for subscription in broker._subscriptions:
            for one in (subscription, *subscription._readers.values()):
                for task in one._tasks:
                    task.cancel()


del BrokerSuite  # its tests run in the class above
