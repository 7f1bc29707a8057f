"""Read and write the records of periodic tasks."""

from datetime import datetime

from postroom._internal.clock import nearest_moment
from postroom.store.tasks import ScheduleRecord
from postroom.stores.rows import micros
from postroom.stores.sql.dialect import Transaction


async def read(tx: Transaction) -> list[ScheduleRecord]:
    """Return the records by consumer and name."""
    records = [
        ScheduleRecord(
            name=name,
            consumer=consumer,
            expression=expression,
            timezone=timezone,
            created_at=nearest_moment(created_at),
            covered_until=nearest_moment(covered_until),
            last_tick=_moment(last_tick),
            next_tick=_moment(next_tick),
            revision=revision,
        )
        for (
            name,
            consumer,
            expression,
            timezone,
            created_at,
            covered_until,
            last_tick,
            next_tick,
            revision,
        ) in await tx.rows("schedules")
    ]
    return sorted(records, key=lambda record: (record.consumer, record.name))


async def write(tx: Transaction, record: ScheduleRecord) -> bool:
    """Write the record if it has the stored revision; return whether it did."""
    values = {
        "name": record.name,
        "consumer": record.consumer,
        "expression": record.expression,
        "timezone": record.timezone,
        "created_at": micros(record.created_at),
        "covered_until": micros(record.covered_until),
        "last_tick": micros(record.last_tick),
        "next_tick": micros(record.next_tick),
        "revision": record.next_revision(),
    }
    if record.revision:
        return bool(await tx.change("change-schedule", previous=record.revision, **values))
    if not tx.single_writer:
        await tx.change("lock-leases")  # processes that start together all try to add it
    if await tx.rows("has-schedule", consumer=record.consumer, name=record.name):
        return False
    await tx.change("add-schedule", **values)
    return True


def _moment(stored: int | None) -> datetime | None:
    return None if stored is None else nearest_moment(stored)
