"""The Service Bus driver keeps the contract on the stand-in."""

import asyncio
import os
import subprocess
import sys
from contextlib import asynccontextmanager
from datetime import timedelta

import pytest

from postroom.lab.servers.servicebus import ServiceBusServer
from postroom.testing.conformance import servicebus_suite
from tests.brokers.outages import ProxyOutages
from tests.support.servers import needed, servicebus_servers
from tests.support.servicebus import bus_on

SERVERS = needed(servicebus_servers(), "the Service Bus stand-in")


@pytest.fixture(scope="module", params=SERVERS)
def own_namespace():
    """`queues` reads every topic, and other tests leave theirs in the shared namespace."""
    server = ServiceBusServer()
    server.start()
    yield server
    server.remove()


class StandIn(ProxyOutages, servicebus_suite.ServiceBusSuite):
    short_lock = timedelta(seconds=3)

    @pytest.fixture(scope="class", autouse=True)
    @classmethod
    def _server(cls, own_namespace):
        cls.server = own_namespace

    def url(self):
        return self.reachable(self.server.url)

    @asynccontextmanager
    async def refuse_topic(self, _broker, topic):
        async with bus_on(self.server.url) as bus:
            bus.admin.update_topic(bus.admin.get_topic(topic), status="SendDisabled")
            yield
            bus.admin.update_topic(bus.admin.get_topic(topic), status="Active")


# The SDK takes half a second to open each link.
@pytest.mark.soak_except(
    "test_a_key_is_with_one_consumer_while_others_flow",
    "test_a_refusal_stops_later_messages_of_its_key_as_declared",
    "test_leaving_gives_back_what_is_out_uncounted",
    "test_others_flow_past_a_retry_and_its_key_waits",
    "test_the_largest_message_survives_retry_and_dead_letter",
    ("test_what_a_frozen_consumer_had_comes_to_another", "ack"),
    "unicode",
)
class TestWithSessions(StandIn):
    sessions = True


@pytest.mark.soak
class TestWithoutSessions(StandIn):
    sessions = False


@pytest.mark.soak
class TestWithPartitions(StandIn):
    sessions = True

    def url(self):
        return f"{super().url()}&partitions=4"


@pytest.fixture(params=SERVERS)
async def bus():
    """A namespace that no other test uses."""
    server = ServiceBusServer()
    server.start()
    async with bus_on(server.url) as made:
        yield made
    server.remove()


@pytest.mark.soak
@pytest.mark.parametrize(
    ("policy", "code", "output"), [("root", 0, "4 passed"), ("send", 4, "Manage")]
)
async def test_the_documented_command_runs_and_cleans_up(bus, tmp_path, policy, code, output):
    port = bus.url.rpartition("=")[2]
    module = "postroom.testing.conformance.own_namespace"
    selection = "only_subscribed or (topics_with_similar_names and words)"

    ended = await asyncio.to_thread(
        subprocess.run,
        [sys.executable, "-m", "pytest", "--tb=short", "--pyargs", module, "-k", selection],
        cwd=tmp_path,
        env={
            **os.environ,
            "POSTROOM_TEST_BROKER": f"{bus.connection_string(policy)};management={port}",
        },
        capture_output=True,
        text=True,
    )

    assert (ended.returncode, output in ended.stdout + ended.stderr) == (code, True), ended.stdout
    assert not list(bus.admin.list_topics())
