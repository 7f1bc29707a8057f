"""Test the records of consumers."""

import asyncio
from dataclasses import replace
from datetime import datetime
from functools import partial

from postroom.store.consumers import ConsumerRecord, MoveRecord, SubscriptionRecord
from postroom.testing.conformance.stage import SECOND, Stage, StoreHooks

_PAID = SubscriptionRecord(type="paid", topic=None, handler="bill", uses_inbox=False)


class ConsumerRecordTests(StoreHooks):
    """`consumers` and `change_consumer`."""

    async def test_a_consumer_record_keeps_every_field(self, stage: Stage) -> None:
        store, at = stage.store, stage.clock.now()
        period = replace(_PAID, type="заказ.*", topic="é" * 200, uses_inbox=True, since=at)
        period = replace(period, started_at=at + SECOND, until=at + 2 * SECOND)
        move = MoveRecord(old="Zoë", new="zoë", is_arrival=False, started_at=at)
        done = replace(move, types={"ü": None}, retires=True, moved_at=at, finished_at=at + SECOND)
        full = ConsumerRecord(name="Zoë", since=at, broker="default", location="amqp://h:1/é")
        full = replace(full, group="Zoë@acme", source='{"queue": "q"}', owns_group=True)
        full = replace(full, retired_at=at + SECOND, resumed_at=at + 2 * SECOND)
        full = replace(full, subscriptions=(period, _PAID), moves=(done, move))
        shorter = replace(full, location="", subscriptions=(_PAID,), moves=())

        await store.change_consumer("zoë", lambda record, now: replace(record, since=now))
        await store.change_consumer("Zoë", lambda *_: full)
        both = await store.consumers()
        await store.change_consumer("Zoë", lambda *_: shorter)

        assert list(both) == [full, ConsumerRecord(name="zoë", since=at)]
        assert list(await store.consumers("Zoë")) == [shorter]
        assert not await store.consumers("other")

    async def test_concurrent_changes_of_a_consumer_all_count(self, stage: Stage) -> None:
        def add(kind: str, record: ConsumerRecord, _: datetime) -> ConsumerRecord:
            return replace(record, subscriptions=(*record.subscriptions, replace(_PAID, type=kind)))

        await asyncio.gather(*(stage.store.change_consumer("a", partial(add, k)) for k in "xyz"))

        (record,) = await stage.store.consumers()
        assert sorted(each.type for each in record.subscriptions) == ["x", "y", "z"]
