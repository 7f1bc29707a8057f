"""The Kafka driver keeps the contract, with one partition and with several."""

from collections.abc import Sequence
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
from confluent_kafka.admin import (
    AclBinding,
    AclBindingFilter,
    AclOperation,
    AclPermissionType,
    AdminClient,
    ResourcePatternType,
    ResourceType,
)

from postroom.broker import Broker
from postroom.brokers.kafka import KafkaBroker
from postroom.message import Message
from postroom.testing.conformance.broker_faults import FaultTests
from postroom.testing.conformance.broker_sharing import GroupTests
from postroom.testing.conformance.broker_stage import BrokerHooks
from postroom.testing.conformance.broker_suite import BrokerSuite
from tests.brokers.kafka.fixtures import SESSION, dead_letters, until
from tests.brokers.outages import ProxyOutages
from tests.brokers.repeated_cases import LATE_ANSWERS, PLAIN_FIELDS, SLOW_CASES
from tests.support.kafka import Sandbox, sandbox


class Hooks(BrokerHooks):
    """With groups of its own for every test."""

    partitions = 1
    delivery_lease = SESSION

    @pytest.fixture(autouse=True)
    def _create_sandbox(self, log: Sandbox) -> None:
        self.sandbox = log

    def make_broker(self, directory: Path) -> Broker:
        """Return another client of the same server."""
        del directory
        return KafkaBroker(
            self.sandbox.url,
            group_prefix=self.sandbox.prefix,
            partitions=self.partitions,
            replication=1,
            declare=True,
            max_message_bytes=100_000,
            session_timeout=SESSION,
        )

    async def sever(self, broker: Broker) -> None:
        """Have its consumers hang: their threads stop to poll."""
        assert isinstance(broker, KafkaBroker)
        for subscription in broker._subscriptions:
            subscription.poller.freeze()

    async def dead_letters(self, broker: Broker, group: str) -> Sequence[tuple[Message, str]]:
        """Read the topic of dead letters."""
        del broker
        topic = f"{self.sandbox.prefix}{group.replace('@', '.')}.dead"
        return dead_letters(self.sandbox.servers, topic)


@pytest.mark.soak_cases(*PLAIN_FIELDS, *LATE_ANSWERS, *SLOW_CASES)
class TestOnePartition(Hooks, BrokerSuite):
    """Everything in one order."""

    def simulate_outage(self, _broker, **_options):
        pytest.skip("TestFaults runs it, on a server with a proxy")

    def refuse_topic(self, _broker, _topic):
        pytest.skip("TestFaults runs it, on a server with ACLs")


@pytest.mark.soak
class TestFaults(ProxyOutages, Hooks, FaultTests):
    """Clients connect to the address that a server advertises, so this one advertises a proxy."""

    @pytest.fixture(autouse=True)
    def _create_sandbox(self, own_kafka) -> None:
        # ACLs do not apply to anonymous clients there.
        with_login = f"kafka://clerk:clerk-secret@127.0.0.1:{own_kafka.server.sasl_port}"
        self.sandbox = sandbox(own_kafka.proxied if self.needs_proxy else with_login)
        self.server = own_kafka
        self.proxy = own_kafka.proxy

    @asynccontextmanager
    async def refuse_topic(self, _broker, topic):
        """Deny writes. A topic with an ACL forbids whatever no other ACL allows."""
        resource = (ResourceType.TOPIC, topic, ResourcePatternType.LITERAL, "User:*", "*")
        allow = (*resource, AclOperation.ALL, AclPermissionType.ALLOW)
        deny = (*resource, AclOperation.WRITE, AclPermissionType.DENY)
        admin = AdminClient({"bootstrap.servers": self.server.servers})
        for created in admin.create_acls([AclBinding(*allow), AclBinding(*deny)]).values():
            created.result(20)
        # The server applies an ACL after it has answered.
        await until(lambda: any(admin.describe_acls(AclBindingFilter(*deny)).result(20)))
        yield
        for deleted in admin.delete_acls([AclBindingFilter(*deny)]).values():
            deleted.result(20)


# It also runs with one partition, which is harder to share.
@pytest.mark.soak_cases("test_each_message_goes_to_one_consumer_of_the_group")
class TestSeveralPartitions(Hooks, GroupTests):
    """What groups promise where a topic has several; without a key nothing has an order there."""

    partitions = 5
    """Of these the keys of the suite are in such that two consumers do not share."""


del BrokerSuite, FaultTests, GroupTests  # their tests run in the classes above
