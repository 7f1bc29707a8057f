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
    by_name = RELAY | WORKER if consumers else RELAY
    needs = {names.quoted(name): privileges.split(", ") for name, privileges in by_name.items()}
    denied = set(map(tuple, await tx.rows("denied", names=list(needs))))

    async def may(privilege: str, table: str) -> bool:
        return (privilege, table) not in denied

    return await grants.missing(needs, names.quoted("relay"), await tx.value("account"), may)
