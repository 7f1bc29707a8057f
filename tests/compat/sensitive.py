"""Store sensitive messages in the outbox and in a consumer's inbox."""

from dataclasses import dataclass

import postroom
from postroom import Route
from tests.compat import data

TYPE = "shop.reset-requested"
ROUTES = [Route(name="default", consumers=["mail"], publish=True)]


@postroom.message(TYPE, key="email", sensitive=True)
@dataclass
class ResetRequested:
    email: str
    token: str


EVENT = ResetRequested("zoe@example.org", "s3cret-token")


async def fill(database):
    """Return the rows: one that a relay is to publish, and one that a consumer is to handle."""
    with database.begin() as connection:
        database.application(routes=ROUTES).put(connection, EVENT)
    return {"messages": await data.portable_entries(database.store)}
