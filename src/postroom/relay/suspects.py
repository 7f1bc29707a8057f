"""Track suspects: messages that may be breaking the broker connection.

When a connection is lost after a send, it is unknown which message in flight caused it, if any.
After `suspect_after` consecutive unknown outcomes, a message is published alone. It counts as
temporarily refused only if the broker closed the connection with an error reply to it, or if the
connection was repeatedly lost with it alone in flight while the probes before and after succeeded.
"""

from collections.abc import Iterable
from dataclasses import dataclass

from postroom.errors import OutcomeUnknown
from postroom.message import Entry

_STRIKES = 2
_STRIKES_IN_COMPANY = 5


@dataclass(slots=True)
class _Record:
    unknown: int = 0
    strikes: int = 0
    tried: int = 0


class Suspects:
    """Tracks unknown outcomes by seq, in memory only."""

    def __init__(self, after: int) -> None:
        """Treat a message as a suspect after `after` consecutive unknown outcomes."""
        self._after = after
        self._records: dict[int, _Record] = {}
        self._failed_alone: set[int] = set()
        self._turn = 0

    @property
    def alone(self) -> frozenset[int]:
        """The seqs of the messages that must be published alone."""
        return frozenset(
            seq for seq, record in self._records.items() if record.unknown >= self._after
        )

    def __len__(self) -> int:
        """Return the number of tracked messages."""
        return len(self._records)

    def remember(self, entries: Iterable[Entry]) -> bool:
        """Return whether the last publish of any of these entries had an unknown outcome."""
        return bool(self._records) and any(entry.seq in self._records for entry in entries)

    def turn(self, seq: int) -> int:
        """Return a sort key that puts the least recently tried suspect first.

        The seq may be unknown: `forget` can be called while a round is in flight.
        """
        record = self._records.get(seq)
        return 0 if record is None else record.tried

    def note(self, seq: int) -> bool:
        """Record an unknown outcome; return True if this makes the message a suspect."""
        record = self._records.setdefault(seq, _Record())
        record.unknown += 1
        return record.unknown == self._after

    def convict(self, seq: int, error: OutcomeUnknown, *, held: bool) -> bool:
        """Return whether a suspect that was published alone and not confirmed counts as refused.

        `held` means that the probes before and after succeeded. A timeout never counts against a
        message. If another suspect also failed alone and nothing was confirmed since, the broker is
        probably flapping, so more failures are required.
        """
        record = self._records.setdefault(seq, _Record())  # `forget` may have removed it
        self._turn += 1
        record.tried = self._turn
        if error.error_reply is not None:
            return True
        if error.timed_out or not held:
            return False
        self._failed_alone.add(seq)
        record.strikes += 1
        alone = self._failed_alone == {seq}
        return record.strikes >= (_STRIKES if alone else _STRIKES_IN_COMPANY)

    def clear(self, seq: int) -> None:
        """Stop tracking a message that is confirmed, refused or dead."""
        self._records.pop(seq, None)
        self._failed_alone.discard(seq)

    def clear_all(self, seqs: Iterable[int]) -> None:
        """Stop tracking these messages; `seqs` is not iterated if nothing is tracked."""
        if self._records:
            for seq in seqs:
                self.clear(seq)

    def confirmed(self) -> None:
        """Record a confirm, after which earlier failures no longer indicate a flapping broker."""
        self._failed_alone.clear()

    def forget(self) -> None:
        """Drop all records, because the lanes may have a new owner."""
        self._records.clear()
        self._failed_alone.clear()
