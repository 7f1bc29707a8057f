"""Read and write how far each consumer was checked for lost messages, and which ones it lost."""

from collections.abc import Sequence
from operator import itemgetter

from postroom.store.reconciling import LossCheck
from postroom.stores.rows import storable
from postroom.stores.sql.dialect import Transaction


async def read(tx: Transaction) -> list[LossCheck]:
    """Return the checks by consumer."""
    rows = await tx.rows("loss-checks")
    lost = dict(await tx.rows("count-losses")) if rows else {}
    return [
        LossCheck(
            consumer=consumer,
            shares_database=bool(shares),
            checked_since=since,
            checked_until=until,
            checked_at=at,
            drained_until=drained,
            unchecked=unchecked,
            lost=lost.get(consumer, 0),
        )
        for consumer, shares, since, until, at, drained, unchecked in sorted(
            rows, key=itemgetter(0)
        )
    ]


async def save(
    tx: Transaction, check: LossCheck, previous: int | None, lost: Sequence[int]
) -> bool:
    """Write the check and its new losses, unless another process has written first."""
    values = {
        "consumer": check.consumer,
        "shares_database": int(check.shares_database),
        "checked_since": check.checked_since,
        "checked_until": check.checked_until,
        "checked_at": check.checked_at,
        "drained_until": check.drained_until,
        "unchecked": storable(check.unchecked),
    }
    if previous is None:
        if not tx.single_writer:
            await tx.change("lock-leases")  # processes that start together all try to add it
        if any(row[0] == check.consumer for row in await tx.rows("loss-checks")):
            return False
        await tx.change("add-loss-check", **values)
    elif not await tx.change("change-loss-check", previous_at=previous, **values):
        return False
    if lost:
        await forget(tx, check.consumer, lost)  # a clock that was set back finds them twice
        await tx.change("add-losses", consumer=check.consumer, seqs=list(lost))
    return True


async def forget(tx: Transaction, consumer: str, seqs: Sequence[int]) -> None:
    """Delete the records of these losses, and of those whose message is gone."""
    await tx.change("delete-losses", consumer=consumer, seqs=list(seqs))
    await tx.change("delete-unused-losses", consumer=consumer)
