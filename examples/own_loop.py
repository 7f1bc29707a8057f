"""An inbox in a consumer loop of your own: copies arrive, failures are tried again, one effect."""

import asyncio
import sqlite3
from collections import deque
from dataclasses import dataclass

from postroom import Inbox, Postroom, Settings
from postroom.connections import sqlite3_transactions


@dataclass(frozen=True)
class Delivery:
    """What FastStream, Celery or a client of Kafka gives you, at least once."""

    message_id: str
    item: str


app = Postroom(Settings(store="sqlite:///warehouse.db"))
transaction = sqlite3_transactions("warehouse.db")
inbox = Inbox(app.store, "shipping")
broken = {"a kettle"}


def ship(connection: sqlite3.Connection, item: str) -> None:
    """Pack a parcel; the first kettle breaks."""
    connection.execute("INSERT INTO parcels VALUES (?)", (item,))
    if item in broken:
        broken.remove(item)
        raise ValueError(f"{item} broke")


def handle(delivery: Delivery) -> bool:
    """Return whether the broker may forget the delivery."""
    with transaction() as connection:
        connection.execute("UPDATE doorbell SET rang = rang + 1")
        try:
            with inbox.once(connection, delivery.message_id) as first:
                if first:
                    ship(connection, delivery.item)
        except ValueError as error:
            print(f"{error}: back to the queue")
            return False
    return True


async def prepare() -> None:
    """Create the tables."""
    async with app:
        await app.store.migrate()
    with transaction() as connection:
        connection.execute("CREATE TABLE parcels (item TEXT NOT NULL)")
        connection.execute("CREATE TABLE doorbell AS SELECT 0 AS rang")


def main() -> None:
    """Work off a queue in which everything comes twice."""
    asyncio.run(prepare())
    kettle, cups = Delivery("m-1", "a kettle"), Delivery("m-2", "two cups")
    queue = deque([kettle, cups, kettle, cups])
    while queue:
        delivery = queue.popleft()
        if not handle(delivery):
            queue.append(delivery)
    with transaction() as connection:
        parcels = [item for (item,) in connection.execute("SELECT item FROM parcels")]
        ((rang,),) = connection.execute("SELECT rang FROM doorbell")
    print(f"the bell rang {rang} times, parcels: {', '.join(sorted(parcels))}")
    transaction.close()


if __name__ == "__main__":
    main()
