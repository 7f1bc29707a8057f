"""Store messages with broker fields, and with ids of the application's own."""

from decimal import Decimal
from uuid import UUID

from postroom import Message, Route
from postroom.broker_fields import BrokerFields
from tests.compat import data
from tests.compat.data import START, TYPE

ROUTES = [Route(name="default", consumers=["billing"], publish=True)]
_HEADERS = {
    "bytes": b"\x00\xff",
    "flag": True,
    "count": 2**40,
    "ratio": 0.1,
    "price": Decimal("9.90"),
    "at": START,
    "customer": UUID(int=1),
    "nothing": None,
    "hops": ["Köln", b"\x80", 1],
    "table": {"bytes": "a member with the name of a type", "depth": {"of": 2}},
}
_PROPERTIES = {"reply_to": "Antworten-ü", "priority": 5, "timestamp": START, "type": None}
FIELDS = {
    "1041": BrokerFields(),
    "binary key": BrokerFields(key=b"\x00\xff*"),
    "long key": BrokerFields(key=b"\xff" * 600),
    "tombstone": BrokerFields(tombstone=True),
    "typed headers": BrokerFields(headers=_HEADERS),
    "Bestellung/ü": BrokerFields(properties=_PROPERTIES),
}
"""By message id."""


async def fill(database):
    """Return the rows: for each message, one for a relay and one for a consumer."""
    app = database.application(routes=ROUTES)
    with database.begin() as connection:
        for message_id, fields in FIELDS.items():
            message = Message(
                id=message_id,
                type=TYPE,
                key=fields.key or "Köln",
                payload=None if fields.tombstone else b"{}",
                headers={"note": "text", **fields.headers},
            )
            app.put(connection, message, properties=fields.properties)
    return {
        f"{entry.route} {entry.message.id}": data.described(entry.message) | {"lane": entry.lane}
        for entry in await data.entries(database.store)
    }
