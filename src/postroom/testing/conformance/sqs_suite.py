"""The broker suite with its hooks for Amazon SQS and SNS."""

from collections.abc import AsyncIterator
from contextlib import suppress
from datetime import timedelta
from pathlib import Path
from typing import NoReturn
from uuid import uuid4

import pytest
import pytest_asyncio

from postroom.broker import Broker
from postroom.brokers.client import opened
from postroom.brokers.sqs import SqsBroker
from postroom.drivers import open_broker
from postroom.errors import BrokerError, SettingsError, TopologyMissing
from postroom.testing.conformance.broker_suite import BrokerSuite

_NEED_FAN_OUT = (
    "test_every_group_receives_every_message",
    "test_what_one_group_does_is_nothing_to_the_other",
    "test_no_more_than_prefetch_are_out",
    "test_an_answer_sends_no_copy_to_another_group",
    "test_groups_with_similar_names_each_get_a_message",
    "test_the_groups_of_tenants_have_their_own_dead_letters",
)
_NEED_ORDER = (
    "test_a_key_keeps_its_order_within_and_across_calls",
    "test_publishers_do_not_disturb_each_other",
    "test_confirmed_messages_survive_the_end_of_the_broker",
    "test_ids_are_compared_as_they_are",
    "test_a_rejected_message_does_not_come_again",
    "test_leaving_gives_back_what_is_out_uncounted",
    "test_a_late_answer_after_leaving_is_refused",
    "test_what_a_frozen_consumer_had_comes_to_another",
    "test_a_cancelled_wait_loses_nothing",
    "test_many_dead_letters_are_replayed_oldest_first",
    "test_concurrent_replays_keep_the_order",
)


class SqsSuite(BrokerSuite):
    """Subclass it with `url`. Each test has a random prefix, and deletes what it created."""

    sns = False
    fifo = True
    reorders_keys = reorders_unkeyed = True

    def url(self) -> str:
        """Return the broker's URL."""
        raise NotImplementedError

    def make_broker(self, directory: Path) -> SqsBroker:  # noqa: ARG002 - no files
        broker = open_broker(
            self.url(),
            prefix=self._prefix,
            queues=() if self.sns else ("*",),
            fifo=self.fifo,
            declare=True,
            visibility_timeout=self._visibility,
            max_message_bytes=150_000,
        )
        assert isinstance(broker, SqsBroker)
        self._brokers.append(broker)
        return broker

    async def sever(self, broker: Broker) -> None:
        """Stop renewing visibility timeouts."""
        assert isinstance(broker, SqsBroker)
        for subscription in broker._subscriptions:  # noqa: SLF001
            for receiver in subscription.receivers.values():
                receiver._maintenance.cancel()  # noqa: SLF001

    @pytest_asyncio.fixture(autouse=True)
    async def _own_prefix(
        self, request: pytest.FixtureRequest, tmp_path: Path
    ) -> AsyncIterator[None]:
        if request.node.originalname in _NEED_FAN_OUT and not self.sns:
            pytest.skip("a queue has only one group")
        if request.node.originalname in _NEED_ORDER and not self.fifo:
            pytest.skip("a standard queue has no order")
        self._prefix = f"postroom-test-{uuid4().hex[:12]}-"
        self._visibility = timedelta(seconds=3 if "frozen" in request.node.name else 30)
        self.delivery_lease = self._visibility
        self._brokers: list[SqsBroker] = []
        try:
            broker = self.make_broker(tmp_path)
            await broker.open()
            await broker.queues()
        except (SettingsError, BrokerError) as error:
            self.unusable(error.reason)
        yield
        await self._delete_all(broker)
        await broker.close()

    def unusable(self, reason: str) -> NoReturn:
        """Report that the server cannot be used."""
        pytest.fail(reason)

    async def _delete_all(self, broker: SqsBroker) -> None:
        """Delete by name, because a listing on AWS can omit new queues for a minute."""
        client = opened(broker._client)  # noqa: SLF001
        sources = [
            source
            for known in (used._known for used in self._brokers)  # noqa: SLF001
            for group in known.groups
            for source in known.sources(group)
        ]
        for topic in {topic for source in sources for topic in source.sns_topics}:
            await client.call("sns:DeleteTopic", TopicArn=await client.topic_arn(topic))
        for source in set(sources):
            for queue in (source.queue, source.dead_queue, source.lock_queue):
                with suppress(TopologyMissing):
                    await client.call("sqs:DeleteQueue", QueueUrl=await client.queue_url(queue))
