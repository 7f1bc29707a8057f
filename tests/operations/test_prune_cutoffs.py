"""Checks and timelines use the cutoff of a prune that was earlier than `retention.inbox`."""

from datetime import UTC, datetime
from unittest.mock import AsyncMock
from uuid import UUID

import pytest

from postroom import Consumer
from postroom._internal.clock import to_micros
from postroom.connections import sqlite3_transactions
from postroom.desk.desk import Desk
from tests.operations.system import ACTOR, DAY
from tests.support.timelines import states

INSERT = "insert into postroom_inbox (consumer, message_key, message_id, handled_at) values"


@pytest.fixture
def billing(system):
    begin = sqlite3_transactions(system.path / "shop.db")
    consumer = Consumer("billing", begin=begin, store=system.postroom.store)
    consumer.on("order")(lambda _message, _context: None)
    yield consumer
    begin.close()


async def record_prune(system, consumer, days):
    system.sql(f"{INSERT} (?, x'00', 'a', 1)", consumer)
    cutoffs = {consumer: datetime.now(UTC) - days * DAY}
    await Desk(system.postroom.store).prune(inbox_before=cutoffs)


@pytest.mark.parametrize(("days", "reported"), [(7, ["route default", "group billing"]), (11, [])])
async def test_dead_messages_from_before_the_cutoff_are_reported(system, days, reported):
    await system.dead()
    system.age(10)
    millis = to_micros(datetime.now(UTC) - 10 * DAY) // 1000
    await system.dead_letter(id=str(UUID(f"{millis:012x}7000800000000000000a")))
    system.sql(f"{INSERT} ('billing', x'00', 'a', 1)")
    await system.operations.prune(inbox_older_than=days * DAY).apply(actor=ACTOR)

    findings = (await system.operations.checks()).findings

    assert [finding.about for finding in findings if "a prune" in finding.problem] == reported


prunes = pytest.mark.parametrize(
    ("consumer", "days", "applies"),
    [("billing", 7, True), ("billing", 11, False), ("mail", 7, False)],
)


@prunes
async def test_a_broker_that_outlasts_the_cutoff_is_a_warning(
    system, billing, consumer, days, applies
):
    system.postroom.broker.kept_for = AsyncMock(return_value=10 * DAY)
    await record_prune(system, consumer, days)

    warnings = (await system.operations.checks(billing)).warnings

    assert any("a prune" in warning.problem for warning in warnings) == applies


@prunes
async def test_an_outcome_from_before_the_cutoff_is_unknown(
    system, billing, consumer, days, applies
):
    (sent,) = await system.sent()
    system.age(10)
    await record_prune(system, consumer, days)

    timeline = await system.operations.timeline(sent, billing)

    assert states(timeline) == {"billing": "unknown" if applies else "no_record"}
