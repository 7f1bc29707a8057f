"""Read and write the records of consumers, each of which has rows in three tables."""

import json
from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from dataclasses import fields
from datetime import datetime
from itertools import zip_longest
from typing import Any

from postroom._internal.clock import nearest_moment, to_micros
from postroom.store.consumers import ConsumerRecord, MoveRecord, SubscriptionRecord
from postroom.stores.rows import storable
from postroom.stores.sql.dialect import Transaction

_TIMES = {"since", "until", "started_at", "moved_at", "finished_at", "retired_at", "resumed_at"}
_FLAGS = {"owns_group", "uses_inbox", "is_arrival", "retires"}
_COLUMNS: Mapping[type, Sequence[str]] = {
    kind: [each.name for each in fields(kind) if each.name not in {"subscriptions", "moves"}]
    for kind in (ConsumerRecord, SubscriptionRecord, MoveRecord)
}
"""The fields in the order in which the queries select them."""


async def read(tx: Transaction, name: str | None) -> list[ConsumerRecord]:
    """Return the records by name: all, or the named one."""

    async def rows(query: str) -> Sequence[Any]:
        return await (tx.rows(query) if name is None else tx.rows(f"{query}-of", consumer=name))

    async def by_consumer[T](kind: type[T], query: str) -> Mapping[str, Sequence[T]]:
        grouped = defaultdict(list)
        for consumer, _, *row in sorted(await rows(query), key=lambda row: row[1]):
            grouped[consumer].append(kind(**_fields(kind, row)))
        return grouped

    if not (consumers := await rows("consumer-records")):
        return []
    subscriptions = await by_consumer(SubscriptionRecord, "subscription-records")
    moves = await by_consumer(MoveRecord, "move-records")
    return [
        ConsumerRecord(
            **_fields(ConsumerRecord, row),
            subscriptions=tuple(subscriptions[row[0]]),
            moves=tuple(moves[row[0]]),
        )
        for row in sorted(consumers, key=lambda row: row[0])
    ]


async def change(
    tx: Transaction, name: str, update: Callable[[ConsumerRecord, datetime], ConsumerRecord]
) -> None:
    """Replace the rows that the update changes."""
    if not tx.single_writer:
        await tx.change("lock-leases")  # workers that start together all try to change it
    old = next(iter(await read(tx, name)), ConsumerRecord(name=name))
    new = update(old, nearest_moment(await tx.value("store-time")))
    await tx.change("delete-consumer-record", consumer=name)
    await tx.change("add-consumer-record", **_values(new))
    for table, before, after in (
        ("subscription", old.subscriptions, new.subscriptions),
        ("move", old.moves, new.moves),
    ):
        for number, (stored, wanted) in enumerate(zip_longest(before, after)):
            key = {"consumer": name, "number": number}
            if stored not in (None, wanted):
                await tx.change(f"delete-{table}-record", **key)
            if wanted not in (None, stored):
                await tx.change(f"add-{table}-record", **key, **_values(wanted))


def _fields(kind: type, row: Sequence[Any]) -> dict[str, Any]:
    values = dict(zip(_COLUMNS[kind], row, strict=True))
    for name, value in values.items():
        if name in _TIMES and value is not None:
            values[name] = nearest_moment(value)
        elif name in _FLAGS:
            values[name] = bool(value)
        elif name == "types":
            values[name] = json.loads(value)
    return values


def _values(record: object) -> dict[str, object]:
    values = {name: getattr(record, name) for name in _COLUMNS[type(record)]}
    for name, value in values.items():
        if isinstance(value, datetime):
            values[name] = to_micros(value)
        elif isinstance(value, str):
            values[name] = storable(value)
        elif name == "types":
            values[name] = json.dumps(dict(value))
    return values
