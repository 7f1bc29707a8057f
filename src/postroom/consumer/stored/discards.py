"""Keep discarded messages from starting out of the read-ahead, if no inbox row would stop them."""

import asyncio
import math
import time

from postroom.consumer.stored.read_ahead import ReadAhead
from postroom.desk.running_rows import DISCARD_NOTICED_WITHIN
from postroom.errors import StoreError
from postroom.store import Store


class Discards:
    """For a consumer with `inbox=False`: one query covers all queued rows for a second."""

    def __init__(self, store: Store, ahead: ReadAhead) -> None:
        self._store = store
        self._ahead = ahead
        self._checked_at = -math.inf
        self._checking = asyncio.Lock()

    async def drop(self) -> bool:
        """Drop the keys with a deleted row; return True if their other rows must be read again."""
        async with self._checking:
            if time.monotonic() - self._checked_at < DISCARD_NOTICED_WITHIN:
                return False
            self._checked_at = time.monotonic()
            ahead = self._ahead
            seqs = sorted(ahead.rows)
            try:
                existing = await self._store.existing_seqs(seqs) if seqs else ()
            except StoreError:  # the attempt reports an outage
                return False
            missing = [ahead.rows[seq] for seq in seqs if seq not in existing and seq in ahead.rows]
            deleted = [row for row in missing if row not in ahead.finished]
            for row in deleted:
                ahead.drop_queued(row.key)
            return bool(deleted)
