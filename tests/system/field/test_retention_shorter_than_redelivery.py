"""Retention shorter than the redelivery horizon.

A service works for a while, is down for longer than its inbox remembers, and is pruned before it
starts again; then the broker delivers what was never acknowledged. What was handled has no second
effect, until the consumer has worked for the whole retention since.
"""

from collections.abc import Iterable
from datetime import UTC, datetime, timedelta
from typing import Any
from uuid import uuid4

from postroom import Inbox
from postroom.connections import run
from postroom.desk.desk import Desk
from postroom.message import Message
from postroom.store.statement import Statement
from postroom.stores.postgresql import PostgresqlStore
from postroom.stores.sqlite import SqliteStore
from postroom.testing.clock import ManualClock
from tests.cli.conftest import empty_shop
from tests.cli.conftest import shop as directory
from tests.cli.shop import Shop as Directory
from tests.system.field.conftest import PostgresqlShop, Shop

__all__ = ["directory", "empty_shop"]

KEPT = timedelta(days=1)
EVERY = timedelta(minutes=10)
"""How often a message comes while the service works."""
EFFECT = "insert into orders (id) values (:id)"


class Service:
    """A consumer that handles what comes, at times that the test decides."""

    def __init__(self, shop: Shop) -> None:
        self.clock = ManualClock()
        if isinstance(shop, PostgresqlShop):
            place = shop.place
            self.store: Any = PostgresqlStore(place.url, schema=place.schema, clock=self.clock)
        else:
            self.store = SqliteStore(shop.store.path, clock=self.clock)
        self._shop = shop
        self._inbox = Inbox(self.store, "billing")
        self._count = 0

    def work(self, time: timedelta) -> list[str]:
        """Handle a new message every ten minutes; return their ids."""
        ids = [f"m{self._count + number}" for number in range(time // EVERY)]
        self._count += len(ids)
        self.deliver(ids, every=EVERY)
        return ids

    def deliver(self, ids: Iterable[str], *, every: timedelta = timedelta(0)) -> int:
        """Handle these; return how many had an effect."""
        effects = 0
        with self._shop.begin() as connection:
            for one in ids:
                if self._inbox.first(connection, one):
                    run(connection, Statement(EFFECT, ({"id": str(uuid4())},)))
                    effects += 1
                self.clock.advance(every.total_seconds())
        return effects

    async def prune(self) -> int:
        """Prune by the retention; return how many ids were forgotten."""
        await self.store.open()
        try:
            return (await Desk(self.store).prune_old(sent=KEPT, inbox=KEPT))[1]
        finally:
            await self.store.close()


async def test_a_prune_after_a_weekend_forgets_nothing_that_can_come_again(
    shop: Shop,
) -> None:
    service = Service(shop)
    early = service.work(KEPT)
    unacknowledged = service.work(KEPT)[-20:]

    service.clock.advance(timedelta(days=3).total_seconds())
    forgotten = await service.prune()
    after_the_weekend = service.deliver(unacknowledged)
    service.work(KEPT * 0.8)
    await service.prune()
    late = service.deliver(unacknowledged)
    service.work(KEPT)
    await service.prune()

    assert 0 < forgotten <= len(early) + 2
    assert (after_the_weekend, late) == (0, 0)
    assert service.deliver(unacknowledged) == len(unacknowledged), "in the end they are forgotten"


def test_an_old_dead_letter_is_replayed_only_by_force(directory: Directory) -> None:
    """Who handled a copy of it may have forgotten that."""
    old = (datetime.now(UTC) - timedelta(days=31)).timestamp()
    ancient = Message(
        type="shop.order-placed", payload=b"{}", id=f"{int(old * 1000):012x}70008000000000000000"
    )
    directory.reject("billing", ancient, directory.order())

    refused = directory.cli("dead", "replay", "--from", "billing", "--yes")
    forced = directory.cli(
        "dead", "replay", "--from", "billing", "--yes", "--allow-duplicates", "--json"
    )

    assert refused.code == 2
    assert "1 message older than 30d" in refused.err
    assert forced.json["count"] == 2
