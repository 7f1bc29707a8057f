"""Find deliveries that the inbox knows under the broker's id instead of the sender's."""

from collections.abc import Sequence

from postroom.broker import Delivery
from postroom.consumer.failures import reason_without_sql
from postroom.consumer.options import ConsumerOptions
from postroom.consumer.receiving.identity import IdentifiedDelivery
from postroom.consumer.transactions.database import ConsumerDatabase
from postroom.consumer.transactions.executor import Transaction
from postroom.errors import StoreUnavailable
from postroom.message import Message


def former_id_of(delivery: Delivery) -> str | None:
    """Return the broker's id, if the inbox may know the message by it."""
    return delivery.former_id if isinstance(delivery, IdentifiedDelivery) else None


async def known_by_former_id(
    options: ConsumerOptions, database: ConsumerDatabase, deliveries: Sequence[Delivery]
) -> list[int]:
    """Return the indexes of those that were handled or stored. Raises StoreUnavailable."""
    former_ids = {
        index: former_id
        for index, delivery in enumerate(deliveries)
        if (former_id := former_id_of(delivery))
    }
    if not former_ids:
        return []

    # A consumer's store may offer only writes, so the lookup writes and rolls back.
    async def is_known(transaction: Transaction, former_id: str) -> bool:
        probe = Message(id=former_id, type="postroom.probe", payload=b"{}")
        if options.mode != "broker" and not await database.inbox.keep(transaction.joined, probe):
            return True
        return not await transaction.joined.run(options.store.mark(options.name, former_id))

    async def look_up(transaction: Transaction) -> set[str]:
        in_lock_order = sorted(set(former_ids.values()))
        return {former_id for former_id in in_lock_order if await is_known(transaction, former_id)}

    try:
        async with database.own_connection:
            known_ids = await database.executor.dry_run(look_up)
    except Exception as error:
        database.note_failure(error)
        raise StoreUnavailable(f"cannot read the inbox: {reason_without_sql(error)}") from error
    return [index for index, former_id in former_ids.items() if former_id in known_ids]
