"""The partitions of a subscription share its limit for reading ahead."""

from unittest.mock import Mock

import pytest

from postroom import Source
from postroom.brokers.kafka.poller import Poller
from tests.brokers.kafka.fixtures import partition, record


@pytest.mark.parametrize(
    ("waiting", "in_flight", "paused"),
    [
        ([1_999, 0], 0, [False, False]),
        ([2_000, 0], 0, [True, False]),
        ([1_000, 999, 1], 0, [True, False, False]),
        ([999, 1_000], 250, [False, True]),
    ],
)
def test_a_partition_pauses_at_its_share(waiting, in_flight, paused):
    poller = Poller({}, {}, Mock(), prefetch=500, session_timeout=10, source=Source(), starts={})
    for number, count in enumerate(waiting):
        assigned = poller.partitions["t", number] = partition()
        for offset in range(count + in_flight):
            assigned.receive(record(offset))
        for _ in range(in_flight):
            assigned.take()

    poller._pause_and_resume(Mock())

    assert [assigned.paused for assigned in poller.partitions.values()] == paused
