"""A release's pauses, limits, retentions, reports and cutoffs still apply after the migration."""

from datetime import timedelta
from functools import partial

import pytest

from postroom import Postroom, Relay, Settings
from postroom.brokers.memory import MemoryBroker
from postroom.consumer import Result
from postroom.errors import DuplicateRisk
from postroom.events import OperatorPaused
from postroom.operations import Operations, Selection
from postroom.testing.delivering import deliver
from tests.compat import data, databases, reserved_rows
from tests.compat.cases import each_database
from tests.compat.data import HOUR, START, message, name_of, opened
from tests.compat.recordings import (
    each_release_with_older_in_soak,
    plain,
)
from tests.compat.reserved_rows import ACTOR, END, PAUSES, RATE
from tests.support.waiting import until

pytestmark = each_database


@each_release_with_older_in_soak("sqlite-reserved.sql")
async def test_released_rows_apply(release, server):
    async with databases.restored(release, "reserved", server, now=END) as database:
        store, begin, clock = database.store, database.begin, database.clock

        await check_reports(database)
        await check_prune_cutoffs(store, begin)
        await check_pauses(store)
        await check_paused_route(store, clock)
        await check_paused_consumer(store, begin)
        await check_rate_limit(store, clock)
        clock.advance(timedelta(days=31))
        await check_retention(store, begin)


def operations_on(store, **retention):
    settings = Settings.from_mapping({"retention": retention}, environ={})
    return Operations(Postroom(settings, store=store, broker=MemoryBroker(), observers=[]))


async def check_reports(database):
    """The process of the stall report has stopped, so only the note stays."""
    operations = operations_on(database.store)
    assert len(database.execute("select * from {}postroom_failure")) == 1
    timeline = await operations.timeline(message("handled").id)
    assert reserved_rows.NOTE in str(plain(timeline))


async def check_prune_cutoffs(store, begin):
    """With this retention, only the recorded cutoffs can explain a missing id."""
    operations = operations_on(store, inbox="36500d")
    consumers = [data.consumer(name, store, begin, []) for name in ("billing", "ledger")]
    report = await operations.reconcile(Selection(since=START), consumers=consumers)
    balances = {row.consumer: (row.handled, row.unknown, row.missing) for row in report.consumers}
    assert balances == {"billing": (1, 2, 1), "ledger": (2, 1, 1)}
    assert "not_kept" in [warning.code for warning in report.warnings]

    forgotten = Selection(ids=[message("forgotten-by-billing").id])
    with pytest.raises(DuplicateRisk, match="billing"):
        await operations.replay_sent(forgotten).apply(actor=ACTOR)


async def check_pauses(store):
    pauses = {
        pause.route: (pause.actor, pause.reason, pause.since) for pause in await store.pauses()
    }
    assert pauses == {route: (ACTOR, reason, END) for route, reason in PAUSES.items()}


async def check_paused_route(store, clock):
    async with opened(MemoryBroker(clock=clock)) as broker:
        relay = Relay(store, broker, clock=clock)
        async with broker.subscribe([data.TOPIC], group="billing", prefetch=1):
            await relay.step()
            assert not broker.published
            assert await store.resume("default", actor=ACTOR, reason="")
            clock.advance(10)  # a relay reads the pauses when it renews its lease
            await relay.step()
        await relay.leave()
    assert [name_of(sent) for sent in broker.published] == ["behind-the-route"]


async def check_paused_consumer(store, begin):
    handled = []
    events = []
    billing = partial(data.consumer, "billing", store, begin, handled, broker=None)
    async with data.running(billing(observers=[events.append])):
        await until(lambda: any(isinstance(event, OperatorPaused) for event in events))
    assert not handled
    assert await store.resume("inbox:billing", actor=ACTOR, reason="")
    await data.consume_until(billing())
    assert [name_of(stored) for stored in handled] == ["behind-the-consumer"]


async def check_rate_limit(store, clock):
    """The release took the only token of this minute."""
    tokens, _ = await store.take_tokens("billing", **RATE)
    assert tokens == 0
    clock.advance(HOUR)
    tokens, _ = await store.take_tokens("billing", **RATE)
    assert tokens == 1


async def check_retention(store, begin):
    """Only billing has recorded a retention that is longer than that of the prune."""
    assert await store.retention_of("billing") == reserved_rows.RETENTION
    prune = operations_on(store).prune(inbox_older_than=timedelta(days=30))
    await prune.apply(actor=ACTOR)
    for name, result in [("billing", Result.DUPLICATE), ("ledger", Result.DONE)]:
        assert await deliver(data.consumer(name, store, begin, []), message("handled")) == [result]
