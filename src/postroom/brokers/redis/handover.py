"""Leave an existing group to its old consumer, which usually reads no pending entries.

When the last process stops cleanly, it moves the group's position back over the entries that it has
read ahead. The position never moves back past an entry that was handled or has failed attempts, so
earlier unhandled entries stay pending. That is common when a backlog is handled concurrently. After
a kill, all unhandled entries that were read stay pending.
"""

import shlex
from collections.abc import Iterable, Mapping
from typing import Any

from postroom._internal.logs import get_logger
from postroom.brokers.mapping import decode_text
from postroom.brokers.redis import mapping, scripts
from postroom.brokers.redis.client import Client
from postroom.brokers.redis.partition import Members
from postroom.brokers.redis.topology import DELAYED, OWN_CONSUMERS, REQUEUED, Names, id_before
from postroom.diagnostics import Problem

_log = get_logger(__name__)


async def hand_over(client: Client, names: Names, group: str, lease: float) -> None:
    """Make stranded entries unread where that repeats nothing, and log the rest."""
    if await stranded_entries(client, names, group, lease) is None:
        return
    stream = names.stream(names.source.stream or "")
    # If the server refuses the script, the entries stay pending and are reported.
    await client.script(scripts.REWIND, [stream], names.group(group))
    if stranded := await stranded_entries(client, names, group, lease):
        _log.warning("%s (%s)", stranded.problem, stranded.fix)


def count_readers(rows: Iterable[Mapping[bytes, Any]], names: Names, lease: float) -> int:
    """Count our live consumers in the rows of XINFO CONSUMERS; unordered ones have no lease.

    Redis lists a killed consumer until it is deleted, and may not list one that has not read.
    """
    prefix = OWN_CONSUMERS.encode() if names.source.stream else b""
    active = {row[b"name"] for row in rows if int(row[b"idle"]) < lease * 1000}
    return sum(name.startswith(prefix) for name in active - {REQUEUED, DELAYED})


async def stranded_entries(
    client: Client, names: Names, group: str, lease: float
) -> Problem | None:
    """Report what our stopped consumers have left pending in another program's group."""
    stream = names.source.stream or ""
    redis_group = names.group(group)
    if (await Members(client, names.members(group, 1)).read()).members():
        return None
    rows = [*map(mapping.named, await client.call("XINFO", "CONSUMERS", stream, redis_group))]
    if count_readers(rows, names, lease):
        return None
    pending = {decode_text(row[b"name"]): int(row[b"pending"]) for row in rows}
    own_counts = [count for name, count in pending.items() if name.startswith(OWN_CONSUMERS)]
    is_shared = names.source.group or len(own_counts) < len(pending)
    if not (is_shared and any(own_counts)):
        return None
    _, oldest, *_ = await client.call("XPENDING", stream, redis_group)
    if oldest is None:
        return None
    rewind = shlex.join(["XGROUP", "SETID", stream, redis_group, id_before(oldest)])
    return Problem(
        problem=f"Postroom has left {sum(own_counts)} of the entries of {stream!r} pending in the "
        f"group {redis_group!r}, where a consumer that reads only new entries never gets them",
        fix="start Postroom again; or, to go back to the old consumer, let it XAUTOCLAIM them, or "
        f"first run `{rewind}`, which also repeats the later entries that were handled",
        advisory=True,
    )
