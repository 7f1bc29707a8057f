"""Store a message with chain headers, in the outbox and in a consumer's inbox."""

from postroom import Route, chain_headers
from tests.compat import data

HEADERS = {"tenant": "Müller & Söhne", "X-Request": "7"}
ROUTES = [Route(name="default", consumers=["billing"], publish=True)]


async def fill(database):
    """Return the rows. The header `note` is the message's own, and does not follow the chain."""
    app = database.application(routes=ROUTES)
    with chain_headers(HEADERS), database.begin() as connection:
        app.put(connection, {"city": "Köln"}, type=data.TYPE, headers={"note": "once"})
    return {"messages": await data.portable_entries(database.store)}
