"""A driver needs only the required contract, and its optional methods are never ignored."""

from datetime import timedelta
from types import SimpleNamespace

import pytest

from postroom import Postroom, Settings
from postroom.broker import BaseBroker, DeliveryFacts, with_defaults
from postroom.brokers.memory import MemoryBroker
from postroom.errors import SettingsError

BASES = {
    "apply_topology": "HasTopology",
    "backlog": "HasBacklog",
    "lag": "HasBacklog",
    "replay_dead": "HasDeadLetters",
    "set_source": "UsesExisting",
    "compacted": "BaseBroker",
    "kept_for": "BaseBroker",
    "report_gaps": "BaseBroker",
}


class Minimal:
    name = "theirs"

    def __init__(self):
        self.memory = MemoryBroker()
        self.features = self.memory.features
        for method in ("open", "close", "ping", "publish", "subscribe"):
            setattr(self, method, getattr(self.memory, method))


@pytest.mark.parametrize(("method", "base"), BASES.items())
def test_a_driver_with_an_optional_method_needs_its_base_class(method, base):
    driver = type("Theirs", (Minimal,), {method: lambda *_: None})()

    with pytest.raises(SettingsError, match=rf"Theirs .* `{method}`.* postroom.broker.{base}$"):
        Postroom(Settings(store="memory:"), broker=driver)


def test_another_base_class_is_not_enough():
    with pytest.raises(SettingsError, match="UsesExisting"):
        type("Theirs", (Minimal, BaseBroker), {"set_source": lambda *_: None})


async def test_a_minimal_driver_gets_the_defaults():
    driver = Minimal()
    driver.backlog = []  # no method, so no part
    async with Postroom(Settings(store="memory:"), broker=driver) as app:
        await with_defaults(app.broker).prepare_group(["orders"], group="billing")

        assert [queue.group for queue in await driver.memory.queues()] == ["billing"]
        assert app.broker is driver
        assert not with_defaults(driver).retains_messages


def test_a_fact_follows_from_an_overridden_method():
    class Log(Minimal, BaseBroker):
        async def kept_for(self, _topics):
            return timedelta(days=1)

    assert (Log().retains_messages, Log().pipelines_keys) == (True, False)


def test_a_delivery_needs_no_base_class_for_its_facts():
    delivery = SimpleNamespace(is_revoked=False)
    facts = DeliveryFacts(delivery)

    delivery.is_revoked = True

    assert (facts.is_revoked, facts.delivery_count, facts.broker_position) == (True, None, "")
