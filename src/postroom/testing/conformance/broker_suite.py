"""The contract of `postroom.broker` as tests.

Example:
    class TestMyBroker(BrokerSuite):
        def make_broker(self, directory): ...
        async def sever(self, broker): ...
"""

from postroom.testing.conformance.broker_acknowledgements import AnswerTests, RedeliveryTests
from postroom.testing.conformance.broker_dead_letters import DeadLetterTests, DeployTests
from postroom.testing.conformance.broker_publishing import (
    ConnectingTests,
    LimitTests,
    PublishingTests,
    RoundTripTests,
)
from postroom.testing.conformance.broker_sharing import GroupTests, PrefetchTests


class BrokerSuite(
    PublishingTests,
    LimitTests,
    RoundTripTests,
    ConnectingTests,
    AnswerTests,
    RedeliveryTests,
    GroupTests,
    PrefetchTests,
    DeadLetterTests,
    DeployTests,
):
    """Every test that a broker must pass; subclass it once and define its two hooks.

    Tests are skipped based only on the broker's `features` and optional protocols.
    """
