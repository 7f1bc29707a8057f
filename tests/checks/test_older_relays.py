"""`doctor` sees a live relay that would send broker fields and destinations wrongly."""

from datetime import timedelta

import pytest

from postroom import Message, Postroom, Relay, Route, Settings
from postroom.brokers.memory import MemoryBroker
from postroom.operations.sources import Sources
from postroom.operations.status.doctor import Checker
from postroom.stores.memory import MemoryStore
from postroom.testing.clock import ManualClock

OLD_NAME = "web-1-4711-3fa9c210"
TO_EXCHANGE = (Route(exchange="orders"),)


def application(routes=(), clock=None):
    store = MemoryStore(clock=clock or ManualClock())
    return Postroom(Settings(routes=routes), store=store, broker=MemoryBroker(), observers=())


async def severities(app):
    report = (await Checker(Sources(app, ()), probe=False).run()).report()
    findings = [*report.findings, *report.warnings, *report.notes]
    return [finding.severity for finding in findings if finding.about.startswith("relay ")]


async def test_an_older_relay_is_a_problem_once_a_row_has_fields():
    clock = ManualClock()
    async with application(clock=clock) as app:
        await Relay(app.store, app.broker, name=OLD_NAME).step()
        assert await severities(app) == ["warning"]

        with app.store.begin() as transaction:
            app.sync_outbox.put(transaction, Message(type="gone", payload=None, key="k"))
        assert await severities(app) == ["problem"]

        clock.advance(timedelta(hours=1))
        assert await severities(app) == []


@pytest.mark.parametrize(
    ("name", "expected"),
    [
        (OLD_NAME, ["problem"]),
        ("chosen", ["note"]),
        (f"{OLD_NAME}-v0.6", []),
        (f"{OLD_NAME}-v0.7", []),
        (None, []),
    ],
)
async def test_a_destination_needs_a_current_relay(name, expected):
    async with application(TO_EXCHANGE) as app:
        await Relay(app.store, app.broker, name=name).step()
        await app.relay(name="mail").step()

        assert await severities(app) == expected
