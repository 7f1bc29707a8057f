"""Warn that the name of a webhook endpoint with a `concurrency` is not the key of its webhooks."""

from postroom.operations.selection import UNSTORABLE
from postroom.operations.sources import Sources
from postroom.store import Query, inbox_route


async def note_numbered_keys(sources: Sources, key: str | None) -> None:
    """Add the warning. It does not quote the key, because the result of an erasure must not."""
    if key is None or UNSTORABLE.search(key):
        return
    endpoints = {endpoint.name: endpoint for endpoint in sources.postroom.settings.webhooks}
    if key in endpoints and endpoints[key].concurrency > 1:
        numbers = f"#1 to #{endpoints[key].concurrency}"
    elif await _has_numbered_webhook(sources, key):
        numbers = "#1, #2 and so on"
    else:
        return
    message = (
        "the key names a webhook endpoint with a concurrency, and does not match its webhooks: "
        f"their keys are that name followed by {numbers}; repeat this with each of them"
    )
    sources.warn("numbered_keys", message)


async def _has_numbered_webhook(sources: Sources, name: str) -> bool:
    """Only the stored webhooks show the endpoints of a `lookup`."""
    for consumer in sources.consumers:
        if consumer.broker is not None:
            continue
        database = sources.inbox(consumer.name)
        query = Query(route=inbox_route(consumer.name), key=f"{name}#1")
        with sources.tolerating(database):
            rows = await database.store.find(query, limit=1)
            if rows and rows[0].message.headers.get("endpoint") == name:
                return True
    return False
