"""An error that looks like an outage, while the consumer's own database answers."""

import sqlite3
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from postroom import events
from postroom.consumer import Mode, failures
from postroom.consumer.attempts import classification
from postroom.message import State
from postroom.store import Query
from postroom.testing.clock import ManualClock
from tests.consumer.conftest import Billing, OrderPlaced, _message, numbers
from tests.consumer.postgresql import postgresql_billing
from tests.support.consuming import QUICK, FlakyDelivery, rows
from tests.support.servers import Server, needed, postgresql_servers


@pytest.fixture
def archive(simple: Billing, tmp_path: Path) -> Iterator[sqlite3.Connection]:
    """Have orders with trouble written to a second database too, which somebody has locked."""
    path = tmp_path / "archive.db"
    with closing(sqlite3.connect(path, isolation_level=None)) as locker:
        locker.execute("create table kept (customer)")
        locker.execute("begin immediate")

        def invoke(order: OrderPlaced, _context: Any) -> None:
            if order.trouble:
                with closing(sqlite3.connect(path, timeout=0)) as other:
                    other.execute("insert into kept values (?)", [order.customer])

        simple.invoke = invoke
        yield locker


@pytest.mark.usefixtures("archive")
async def test_what_the_author_says_of_an_error_is_no_guess(simple: Billing) -> None:
    consumer = simple.consumer(errors={sqlite3.OperationalError: "dead"})
    delivery = FlakyDelivery(_message(OrderPlaced("ann", 1, trouble="yes")), hears=("reject",))

    result = await consumer.step(delivery)
    consumer.close()

    assert result == "dead"


@pytest.mark.usefixtures("archive")
async def test_an_outage_requeues_a_message_even_if_all_errors_are_ignored(simple: Billing) -> None:
    """Otherwise a session that an administrator terminates would lose an effect."""
    consumer = simple.consumer(errors={Exception: "ignore"})
    delivery = FlakyDelivery(_message(OrderPlaced("ann", 1, trouble="yes")), hears=("release",))

    results = [await consumer.step(delivery) for _ in range(9)]
    consumer.close()

    assert results == ["returned"] * 9


async def test_a_real_outage_is_nobodys_fault_whatever_is_said(simple: Billing) -> None:
    """For however long, and although the error comes from the handler."""
    clock = ManualClock()
    simple.patience = 0.0
    consumer = simple.consumer(errors={sqlite3.OperationalError: "dead"}, clock=clock)
    delivery = FlakyDelivery(_message(OrderPlaced("ann", 1)), hears=("release",))
    connected = sqlite3.connect(simple.path, isolation_level=None, check_same_thread=False)
    with closing(connected) as locker:

        def lose(_order: OrderPlaced, context: Any) -> None:
            context.connection.execute("rollback")
            locker.execute("begin immediate")
            context.connection.execute("begin immediate")

        simple.invoke = lose
        for _ in range(20):
            assert await consumer.step(delivery) == "returned"
            locker.execute("rollback")
            clock.advance(60)
    consumer.close()


@pytest.mark.usefixtures("archive")
async def test_an_outage_that_only_one_message_meets_is_charged_in_the_end(
    simple: Billing,
) -> None:
    """Nothing else needs to be committed meanwhile."""
    clock = ManualClock()
    consumer = simple.consumer(clock=clock)
    delivery = FlakyDelivery(
        _message(OrderPlaced("ann", 1, trouble="yes")),
        attempt=None,
        hears=("release", "retry", "reject"),
    )
    results: list[str] = []
    while "dead" not in results and len(results) < 99:
        results.append(await consumer.step(delivery))
        clock.advance(2)
    consumer.close()

    assert results == ["returned"] * 5 + ["failed", "failed", "dead"]


@pytest.mark.usefixtures("archive")
@pytest.mark.parametrize("mode", ["direct", "store-first"])
async def test_it_never_stops_the_others(
    simple: Billing, monkeypatch: pytest.MonkeyPatch, mode: Mode
) -> None:
    """Other keys go on while it is in doubt, and its own key when it is dead."""
    await simple.publish(
        OrderPlaced("ann", 1, trouble="yes"),
        OrderPlaced("ann", 2),
        *(OrderPlaced("bob", n) for n in range(3)),
    )
    consumer = simple.consumer(mode=mode, concurrency=1, prefetch=1, on_dead="continue", **QUICK)

    await simple.consume(consumer, until=lambda: len(simple.effects()) == 3)

    assert numbers(simple.effects(), "bob") == [0, 1, 2]
    assert simple.count(events.HandlerFailed) == 0
    assert {entry.attempts for entry in await rows(simple)} <= {0}

    monkeypatch.setattr(classification, "_MIN_SECONDS", 0.0)
    monkeypatch.setattr(failures, "_UNCOUNTED_RETRY_DELAY", QUICK["poll"])
    waiting = Query(states=(State.WAITING,), route="inbox:billing")
    await simple.store.replay(waiting, limit=1, actor="somebody", dry_run=False)
    await simple.consume(consumer, until=lambda: len(simple.effects()) == 4)

    assert numbers(simple.effects(), "ann") == [2]
    assert simple.count(events.DeadLettered) == 1


@pytest.mark.soak
@pytest.mark.parametrize("server", needed(postgresql_servers()[-1:], "PostgreSQL"))
async def test_sessions_that_are_ended_cost_nobody_an_attempt(server: Server) -> None:
    """Forty in a moment; one message that ends its own for a long time has failed."""
    clock = ManualClock()
    async with postgresql_billing("async asyncpg", server) as billing:

        async def end_session(_order: OrderPlaced, context: Any) -> None:
            await context.connection.execute("select pg_terminate_backend(pg_backend_pid())")

        billing.invoke = end_session
        consumer = billing.consumer(clock=clock)
        delivery = FlakyDelivery(_message(OrderPlaced("ann", 1)), hears=("release", "retry"))

        struck = {await consumer.step(delivery) for _ in range(40)}
        clock.advance(10)
        later = await consumer.step(delivery)
        consumer.close()

    assert (struck, later) == ({"returned"}, "failed")
