"""Tell which stored messages the previous owner of a lane can have started."""

from collections.abc import Collection, Sequence
from dataclasses import dataclass
from datetime import datetime

from postroom.consumer.stored.read_ahead import Row
from postroom.lane import Lane


@dataclass(slots=True)
class _Takeover:
    at: datetime
    remaining: int
    """How many more rows may be read before the lane's rows are past its owner's read-ahead."""
    last_seq: int = 0


class Takeovers:
    """A dead owner can only have started the first ready rows of its lanes."""

    def __init__(self, read_ahead: int) -> None:
        """`read_ahead` is the number of rows that an owner keeps in memory."""
        self._read_ahead = read_ahead
        self._lanes: dict[Lane, _Takeover] = {}

    def mark_suspects(
        self,
        lanes: Sequence[Lane],
        rows: Sequence[Row],
        *,
        abandoned: Collection[Lane],
        now: datetime,
    ) -> None:
        """Set `suspect` on the rows of a read of `lanes`; `now` is the store's time after it."""
        self._lanes = {
            lane: self._lanes.get(lane) or _Takeover(now, self._read_ahead) for lane in abandoned
        }
        if not self._lanes:
            return
        for row in rows:
            takeover = self._lanes.get(row.lane)
            if takeover is not None:
                seq = row.entry.seq
                created = row.entry.created_at
                # A time in the future proves nothing: a clock was set back.
                is_new = created is not None and takeover.at < created <= now
                if takeover.remaining > 0 and not is_new:
                    takeover.last_seq = max(takeover.last_seq, seq)
                row.suspect = seq <= takeover.last_seq
        for lane in lanes:
            takeover = self._lanes.get(lane)
            if takeover is not None:
                takeover.remaining = takeover.remaining - len(rows) if rows else 0
