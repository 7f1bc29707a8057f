"""What the steps of one attempt know about its message."""

from collections.abc import Callable
from dataclasses import dataclass
from typing import NamedTuple, Protocol

from postroom._internal.frames import clear_locals
from postroom.consumer.attempts.admission import Admission
from postroom.consumer.handlers import Registration
from postroom.consumer.result import AttemptOutcome
from postroom.consumer.transactions.commit_check import NO_BACKLOG, Backlog
from postroom.lane import Lane
from postroom.message import Entry, Message
from postroom.tracing import NO_SPAN, ProcessSpan


class StoredRow(Protocol):
    """The row from which a stored message was read."""

    entry: Entry
    lane: Lane
    """Its lane, with the epoch at the time of the read."""
    is_forgotten: bool
    """Whether the server from which it was read has been replaced."""


class LeasedRow(NamedTuple):
    """This process's right to call the handler of a stored message."""

    row: StoredRow
    seconds_left: Callable[[Lane], float]
    """Returns the time until another process may take a lane over."""


@dataclass(slots=True, eq=False)
class Attempt:
    """One attempt at a delivery or a stored message."""

    message: Message
    registration: Registration | None
    """None if no handler takes the message."""
    number: int
    admission: Admission
    is_recovered: bool = False
    """Whether the message may have crashed a process before."""
    after_crash: bool = False
    """Whether a recovered message's previous owner has died."""
    name: str | None = None
    """Identifies a recovered message across processes, if its id does not."""
    is_head: bool = True
    """If false, the inbox may hold an earlier message of its key; it is then stored behind that."""
    leased: LeasedRow | None = None
    """Set for a stored message whose handler has no transaction."""
    backlog: Backlog = NO_BACKLOG

    # Set as the attempt proceeds.
    span: ProcessSpan = NO_SPAN
    began: float = 0
    may_have_committed: bool = False
    """Whether the commit raised an error, or the handler ended the transaction itself."""
    outcome: AttemptOutcome | None = None
    error: BaseException | None = None
    """What it raised, whatever the outcome."""

    def free_error(self) -> None:
        """Free the memory of a failed handler; call it once the outcome has been reported."""
        if self.error is not None:
            clear_locals(self.error)
            self.error = self.outcome = None  # the frames' closures refer to this object
