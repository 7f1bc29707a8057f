"""What the steps of one attempt know about its message."""

import math
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import NamedTuple, Protocol

from postroom.consumer.attempts.admission import Admission
from postroom.consumer.registration import Registration
from postroom.consumer.result import AttemptOutcome
from postroom.consumer.scope import ContextScope
from postroom.consumer.transactions.commit_check import NO_BACKLOG, Backlog
from postroom.errors import HandlerTimeout
from postroom.message import Entry, Message
from postroom.process.frames import clear_locals
from postroom.store.lane import Lane
from postroom.store.workers import HandOver
from postroom.tracing import NO_SPAN, ProcessSpan


class StoredRow(Protocol):
    """The row from which a stored message was read."""

    entry: Entry
    lane: Lane
    """Its lane, with the epoch at the time of the read."""
    is_forgotten: bool
    """Whether the server from which it was read has been replaced."""
    handover: HandOver | None
    """Set once it may have been handed over."""
    looked_up_at: float
    is_new: bool
    """Whether the inbox had no row for it at that time."""


class LeasedRow(NamedTuple):
    """This process's right to call the handler of a stored message."""

    row: StoredRow
    seconds_left: Callable[[], float]
    """Returns the time until another process may start the message."""
    next_rows: Callable[[int], Sequence[StoredRow]]
    """Returns up to this many of the rows that start next."""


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
    batch: Sequence[Message] = ()
    """All messages of a batch, if it stands for the handler that the batch is running."""

    # Set as the attempt proceeds.
    span: ProcessSpan = NO_SPAN
    awaits_turn: bool = False
    """Whether it waits for other suspects of a crash."""
    began: float = 0
    connected: float = math.inf
    """When a batch had its connection and called its first handler."""
    started: float = math.inf
    """When its handler was called, by `time.monotonic`."""
    returned: float = math.inf
    """When its handler returned, if that has a transaction of its own."""
    commit_wait: float = 0
    """The seconds since then that do not count towards its time limit."""
    scope: ContextScope | None = None
    """That of the handler's call."""
    is_recorded: bool = False
    """Whether a heartbeat has listed it."""
    forced: HandlerTimeout | None = None
    """Set when it is cancelled or passes its time limit."""
    is_abandoned: bool = False
    """Whether its threads have been stopped, because the handler has ignored that."""
    has_stalled: bool = False
    """Whether the event loop stood still during its call, until the lease had expired."""
    may_have_committed: bool = False
    """Whether the commit raised an error, or the handler ended the transaction itself."""
    is_ignored: bool = False
    """Whether `errors` has ignored its error."""
    outcome: AttemptOutcome | None = None
    error: BaseException | None = None
    """What it raised, whatever the outcome."""

    def free_error(self) -> None:
        """Free the memory of a failed handler; call it once the outcome has been reported."""
        if self.error is not None:
            clear_locals(self.error)
            self.error = self.outcome = None  # the frames' closures refer to this object
