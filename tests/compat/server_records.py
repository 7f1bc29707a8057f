"""Store the records of the server that relays and consumers work with, and a failover's pause.

A server's identity differs on each machine, so recordings have a placeholder for it.
"""

from postroom.events import OperatorPaused
from tests.compat import data
from tests.support.waiting import until

THIS_SERVER = "THIS SERVER"
FORMER_SERVER = "FORMER SERVER"
# The released forms. With another one, each upgrade would look like a failover.
_IDENTITIES = {
    "postgresql": """
        select 'system ' || system_identifier || ' database ' || oid || ' timeline ' || timeline_id
            as identity
        from pg_control_system(), pg_control_checkpoint(), pg_database
        where datname = current_database()
    """,
    "mysql": "select concat('server ', @@server_id, ' ', @@server_uuid) as identity",
    "mariadb": "select concat('server ', @@server_id) as identity",
}
_QUERIES = {
    "server records": "select * from {}postroom_server order by consumer",
    "pauses": "select * from {}postroom_pause order by route",
}


def identity(database):
    (row,) = database.execute(_IDENTITIES[database.flavor])
    return row["identity"]


def rename_server(database, old, new):
    database.execute(f"update {{}}postroom_server set server = '{new}' where server = '{old}'")  # noqa: S608


def consumer(database, name, handled, events):
    """Return a consumer of stored messages that a failover pauses."""
    options = {"broker": None, "poll": 0.05, "on_failover": "pause", "observers": [events.append]}
    return data.consumer(name, database.store, database.begin, handled, **options)


async def run_until_paused(database, name):
    handled = []
    events = []
    async with data.running(consumer(database, name, handled, events)):
        await until(lambda: any(isinstance(event, OperatorPaused) for event in events))
    assert not handled


async def _until_recorded(database, count):
    async def is_recorded():
        return len(await database.store.server_records()) == count

    await until(is_recorded)


async def fill(database):
    """Only billing has seen a failover. It and ledger each have a stored message."""
    async with data.running(consumer(database, "billing", [], [])):
        await _until_recorded(database, 1)
    (record,) = await database.store.server_records()
    assert record.server == identity(database)
    rename_server(database, identity(database), FORMER_SERVER)
    await run_until_paused(database, "billing")

    async with data.running(consumer(database, "ledger", [], [])):
        await _until_recorded(database, 2)
    async with data.running_relay(database.application()):
        await _until_recorded(database, 3)
    rename_server(database, identity(database), THIS_SERVER)

    for name in ("billing", "ledger"):
        data.keep(database.store, database.begin, name, data.message("stored"))
    assert {record.server for record in await database.store.server_records()} == {THIS_SERVER}
    return database.read_rows(_QUERIES)
