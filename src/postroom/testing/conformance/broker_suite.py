"""The contract of `postroom.broker` as tests.

Example:
    class TestMyBroker(BrokerSuite):
        def make_broker(self, directory): ...
        async def sever(self, broker): ...

The suite fails a driver that does any of the following:

- It confirms a publish that timed out, was interrupted by `close`, or was unroutable.
- It mixes up results, cuts off a large batch, or gives up a batch for one message.
- It drops a replay as a duplicate, or gives the messages of two topics one `native_id`.
- It sends payloads in the order of their sizes, or changes a large one.
- It changes a field in a publish, a retry or a dead letter.
- It confuses similar or long names of groups, topics or messages, or serves only the first few.
- It acknowledges on receipt, cumulatively, or when it leaves.
- It drops a released, retried or rejected message, or copies it to another group.
- With `features.ordered_by_key`, it reorders a key or gives it to two consumers.
- It lets the lease of an unacknowledged or prefetched delivery expire.
- It confirms, gives up, raises or hangs in `simulate_outage`, or does not recover from it.
- It confirms a message in `refuse_topic`, or calls that refusal permanent.
- With an optional part, it misreports its topology or backlog, or its samples consume messages.

The calls of one key overlap only where a relay overlaps them: without `features.refusal_stops_key`,
or with `publish_pipelined`. The lease test keeps up to 24 deliveries for 2.5 leases. Without
`delivery_lease`, it estimates the lease from a redelivery after `sever`. It can then still fail a
driver, but otherwise reports the guarantee as not checked.
"""

from postroom.testing.conformance.broker_acknowledgements import AnswerTests, RedeliveryTests
from postroom.testing.conformance.broker_confirms import ConfirmTests
from postroom.testing.conformance.broker_dead_letters import DeadLetterTests, DeployTests
from postroom.testing.conformance.broker_faults import FaultTests
from postroom.testing.conformance.broker_leases import LeaseTests
from postroom.testing.conformance.broker_names import NameTests
from postroom.testing.conformance.broker_ordering import KeyOrderTests
from postroom.testing.conformance.broker_parts import PartTests
from postroom.testing.conformance.broker_publishing import (
    ConnectingTests,
    LimitTests,
    PublishingTests,
    RoundTripTests,
)
from postroom.testing.conformance.broker_settling import SettlementTests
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
    ConfirmTests,
    SettlementTests,
    KeyOrderTests,
    LeaseTests,
    FaultTests,
    PartTests,
    NameTests,
):
    """Every test that a broker must pass; subclass it once and define its hooks.

    A test is skipped if the broker's `features` exclude it, or it needs an optional part or an
    optional hook. The run ends with the guarantees that were not checked for lack of a hook.
    """
