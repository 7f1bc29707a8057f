"""What the steps of one attempt need to know about its message."""

from dataclasses import dataclass

from postroom.consumer.attempts.admission import Admission, Claim
from postroom.consumer.transactions.commit_check import NO_BACKLOG, Backlog
from postroom.message import Message
from postroom.tracing import NO_SPAN, ProcessSpan


@dataclass(slots=True, eq=False)
class Attempt:
    """One attempt at a delivery or a stored message."""

    message: Message
    number: int
    admission: Admission
    suspect: bool = False
    """Whether the message may have crashed a process before."""
    after_crash: bool = False
    """Whether a suspect's previous owner has died."""
    name: str | None = None
    """Identifies a suspect across processes, if its id does not."""
    is_head: bool = True
    """If false, the inbox may hold an earlier message of its key; it is then stored behind that."""
    claim: Claim | None = None
    backlog: Backlog = NO_BACKLOG
    span: ProcessSpan = NO_SPAN
