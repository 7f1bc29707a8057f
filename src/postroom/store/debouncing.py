"""What unique puts with `unique_for="until_start"` ask of a store.

Invariant: a put is a duplicate only while it has locked the *scheduled* row of an earlier call. A
sweep must make that row ready before any worker can read it, and skips locked rows. So the call
starts after the duplicate's transaction has ended, whichever release runs it. Nothing has to end
a claim: it is void once its row is ready, dead or deleted.

A debounced call is a scheduled message even without a delay, so it takes its place in its key's
order when it is due, and joins no batch. Without a `key`, all calls of one value get the same key.
A put writes a new call in these cases:

- The earlier call is running, waits for a retry, was queued by a worker, or has been due for 10
  seconds.
- The earlier call is due more than 10 seconds after the new one would be.
- The earlier call is gone or dead, or is cancelled, even if no worker has reached it yet.
- On PostgreSQL above READ COMMITTED, the earlier call is newer than the put's snapshot.

On a route that does not deliver through the database to exactly one consumer, the put raises
PutRefused.
"""

from collections.abc import Mapping
from typing import NamedTuple

from postroom.message import State


class QueuedRow(NamedTuple):
    """A stored message that is ready, or holds back its key."""

    seq: int
    message_id: str
    state: State
    headers: Mapping[str, str]
