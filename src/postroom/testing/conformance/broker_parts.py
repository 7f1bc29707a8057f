"""Test the optional parts for topology, backlog and existing systems."""

import asyncio

import pytest

from postroom.broker import HasBacklog, HasTopology, Source, UsesExisting, with_defaults
from postroom.testing.conformance.broker_stage import RECEIVE_TIMEOUT, BrokerHooks, Stage, drain


class PartTests(BrokerHooks):
    """Each test is skipped for a driver without its part."""

    async def test_optional_methods_have_their_base_class(self, stage: Stage) -> None:
        assert with_defaults(stage.broker).name == stage.broker.name

    async def test_an_applied_topology_is_found_and_keeps_its_messages(self, stage: Stage) -> None:
        if not isinstance(broker := stage.broker, HasTopology):
            pytest.skip("the broker lacks the part HasTopology")
        groups = {"billing": [stage.topic]}
        await broker.apply_topology(groups)
        await stage.publish(stage.message("a"))

        await broker.apply_topology(groups)
        await broker.remove_unused(groups)

        parts = await broker.inspect_topology(groups)
        assert {part.name for part in parts} >= {part.name for part in broker.topology(groups)}
        assert [part for part in parts if part.state == "missing"] == []
        async with stage.subscribe() as deliveries:
            assert await drain(deliveries, 1) == ["a"]

    async def test_the_backlog_counts_the_messages_of_one_group(self, stage: Stage) -> None:
        if not isinstance(broker := stage.broker, HasBacklog):
            pytest.skip("the broker lacks the part HasBacklog")
        await stage.found()
        await stage.found("shipping", topics=[f"{stage.topic}-new"])
        broker.know(["billing", "shipping"])
        broker.know_topics([stage.topic], group="billing")

        await stage.publish(stage.message("a", key="a"), stage.message("b", key="b"))

        async with asyncio.timeout(RECEIVE_TIMEOUT + stage.features.count_lag.total_seconds()):
            while True:
                queues = await broker.backlog({"billing": [stage.topic]})
                if sum(queue.ready + queue.out for queue in queues) > 1:
                    break
                await asyncio.sleep(0.1)
        assert {queue.group for queue in queues} == {"billing"}
        count, _ = await broker.unfinished([stage.topic], group="billing") or (0, None)
        assert count == 2

    async def test_a_sample_consumes_nothing(self, stage: Stage) -> None:
        if not isinstance(broker := stage.broker, UsesExisting):
            pytest.skip("the broker lacks the part UsesExisting")
        broker.set_source("billing", Source(), broker_retries=False)
        await stage.found()
        await stage.publish(stage.message("a"))

        samples = await broker.sample([stage.topic], group="billing", limit=10)

        assert {sample.message.id for sample in samples} <= {"a"}
        async with stage.subscribe() as deliveries:
            assert await drain(deliveries, 1) == ["a"]
