"""The privileges that every role of a relay or worker needs; features can need more."""

from postroom.stores.postgresql.names import Names
from postroom.stores.postgresql.transaction import Transaction
from postroom.stores.sql import grants

RELAY = {
    "schema": "select",
    "outbox": "select, update, delete",
    "lane": "select, insert, update",
    "server": "select, insert, update",
    "relay": "select, insert, update, delete",
    "failure": "select, insert, delete",
    "pause": "select, insert",
}
WORKER = {
    "worker": "select, insert, update, delete",
    "cancel": "select, delete",
    "consumer": "select, insert, delete",
    "subscription": "select, insert, delete",
    "move": "select",
    "loss_check": "select, insert, update",
    "loss": "select, insert, delete",
    "inbox": "select",
    "prune": "select",
}


async def missing_grants(tx: Transaction, names: Names, *, consumers: bool) -> list[str]:
    """Return the GRANT statements for the current role."""

    async def may(privilege: str, table: str) -> bool:
        # A missing table is reported as drift.
        return await tx.value("may", privilege=privilege, name=table) is not False

    by_name = RELAY | WORKER if consumers else RELAY
    needs = {names.quoted(name): privileges.split(", ") for name, privileges in by_name.items()}
    return await grants.missing(needs, names.quoted("relay"), await tx.value("account"), may)
