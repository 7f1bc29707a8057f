"""Tell an operator that a database's server was replaced recently."""

import math
from datetime import timedelta

from postroom.operations.status.problems import ProblemCode, StatusNotice
from postroom.store import Store
from postroom.store.failover import REPAIR, describe_change

_SHOWN_FOR = timedelta(days=1)


async def failover_notices(store: Store, owner: str | None) -> list[StatusNotice]:
    """Return a warning if there was a change; `owner` is the consumer of a separate database."""
    records = sorted(await store.server_records(), key=lambda record: record.since)
    if not records:
        return []
    latest = records[-1]
    changes = [record for record in records if record.previous is not None]
    server = await store.server(max_age=math.inf)
    if server not in {None, latest.server}:
        # This process may itself be behind.
        server = await store.server(max_age=0)
    if server is not None and server != latest.server:
        text = describe_change(latest.server, server)
    elif changes and await store.now() - changes[-1].since < _SHOWN_FOR:
        change = changes[-1]
        text = describe_change(change.previous or "", change.server)
        text += f" (noticed at {change.since:%Y-%m-%d %H:%M:%S %Z})"
    else:
        return []
    about = "" if owner is None else f"consumer {owner}: "
    message = f"{about}{text}; if nobody has yet, {REPAIR}"
    return [StatusNotice(code=ProblemCode.SERVER_CHANGED, message=message, consumer=owner)]
