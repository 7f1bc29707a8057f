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

from collections.abc import Mapping, Sequence
from datetime import timedelta
from typing import NamedTuple, Protocol, runtime_checkable

from postroom.message import Entry, Message, State
from postroom.store.statement import Statement


class QueuedRow(NamedTuple):
    """A stored message that is ready, or holds back its key."""

    seq: int
    message_id: str
    state: State
    headers: Mapping[str, str]


@runtime_checkable
class Debounces(Protocol):
    """Optional: a store that records the latest call of each digest until `prune` deletes it."""

    def join_call(
        self, digest: bytes, route: str, call: Message, grace: timedelta
    ) -> Sequence[Statement]:
        """Return statements, to run until one counts 1: it has locked the digest's scheduled call.

        They wait for a concurrent transaction that is recording a call. All count 0 if the call or
        its record has expired, or it is due more than `grace` after the new `call`. The record is
        then locked.
        """
        ...

    def assign_call(self, digest: bytes, call: Message, grace: timedelta) -> Statement:
        """Return the statement that records the digest's call, until `grace` after that is due."""
        ...

    def schedule_call(self, route: str, message_id: str) -> Statement:
        """Return the statement that makes a new row scheduled and due, if it is ready."""
        ...

    async def queued_after(self, entry: Entry, *, limit: int) -> Sequence[QueuedRow]:
        """Return the next rows of a stored message's key, in order."""
        ...
