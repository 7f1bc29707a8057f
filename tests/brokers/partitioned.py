"""Adapts `BrokerSuite` to several partitions."""

from dataclasses import replace
from itertools import count

import pytest

from postroom.store.lane import lane_of


class ManyPartitions:
    """The suite expects one consumer to receive even different keys in the order of publishing.

    So its messages without a key get one, and all use the same partition, which is not 0.
    """

    # Autouse fixtures run in the order of their names, so this follows `_create_sandbox`.
    @pytest.fixture(autouse=True)
    def _one_key(self, stage, monkeypatch):
        key = next(str(n) for n in count() if lane_of(str(n), "") % 4 == lane_of("k", "") % 4)
        message = stage.message

        def keyed(name, **options):
            made = message(name, **options)
            return replace(made, key=made.key or key)

        monkeypatch.setattr(stage, "message", keyed)
