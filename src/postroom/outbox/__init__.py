"""The outbox: write messages as rows in the caller's transaction.

Every put takes three steps, each once: `parse_put` checks its options, `Encoder` turns its events
into messages, and `RowWriter.write` inserts the rows. A connection takes all three at once. A
session and a handler without a transaction leave the last step to their commit.
"""

from postroom.outbox.connections import (
    BoundOutbox,
    Outbox,
    OutboxPort,
    SyncBoundOutbox,
    SyncOutbox,
    SyncOutboxPort,
)

__all__ = ["BoundOutbox", "Outbox", "OutboxPort", "SyncBoundOutbox", "SyncOutbox", "SyncOutboxPort"]
