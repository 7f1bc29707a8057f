"""What happened, as values given to observers: logs, metrics, tests and the lab are observers."""

from collections.abc import Callable
from dataclasses import dataclass, field
from datetime import timedelta

from postroom.lane import Lane
from postroom.message import Entry, Message


@dataclass(frozen=True, slots=True, kw_only=True)
class Event:
    """The root of all events."""


# The relay


@dataclass(frozen=True, slots=True, kw_only=True)
class RelayStarted(Event):
    """A relay began to look for lanes."""

    relay: str
    routes: tuple[str, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class RelayStopped(Event):
    """A relay gave its lanes back and ended."""

    relay: str
    error: str | None = None
    """Why, where nobody asked it to."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Renewed(Event):
    """The relay's lease is renewed: for `remaining` its lanes are surely its own."""

    relay: str
    remaining: timedelta


@dataclass(frozen=True, slots=True, kw_only=True)
class Turned(Event):
    """One of the relay's loops goes round, as it does all the time: again `within` this time."""

    relay: str
    loop: str
    within: timedelta


@dataclass(frozen=True, slots=True, kw_only=True)
class LanesTaken(Event):
    """The relay became the owner of these lanes."""

    relay: str
    lanes: tuple[Lane, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class LanesGiven(Event):
    """The relay gave these lanes back, to share or to stop."""

    relay: str
    lanes: tuple[Lane, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class LanesLost(Event):
    """These lanes have another owner now, or our lease ran out by our own clock."""

    relay: str
    lanes: tuple[Lane, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class Read(Event):
    """A batch was read and none of it is sent yet."""

    route: str
    entries: tuple[Entry, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class Publishing(Event):
    """These messages are about to be given to the broker."""

    route: str
    entries: tuple[Entry, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class Published(Event):
    """The broker answered for these; nothing is settled yet."""

    route: str
    confirmed: int
    entries: tuple[Entry, ...]
    seconds: float


@dataclass(frozen=True, slots=True, kw_only=True)
class Sent(Event):
    """The message is confirmed and settled."""

    entry: Entry


@dataclass(frozen=True, slots=True, kw_only=True)
class Retried(Event):
    """The message was refused for now and will be tried again after `delay`."""

    entry: Entry
    delay: timedelta
    error: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Dead(Event):
    """The message was given up; `blocks` says whether its key waits for a person."""

    entry: Entry
    error: str
    blocks: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class Dropped(Event):
    """A message of an `at_most_once` route was not confirmed; it is in no table any more."""

    entry: Entry
    error: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Suspected(Event):
    """The outcome was unknown twice in a row; from now on the message is sent alone."""

    entry: Entry
    error: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Held(Event):
    """These rows wait behind an earlier message of their key."""

    route: str
    count: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Swept(Event):
    """Rows were made ready: due retries, due schedules, held rows with nothing before them."""

    due: int
    scheduled: int
    freed: int


@dataclass(frozen=True, slots=True, kw_only=True)
class SettleRefused(Event):
    """Rows changed hands while we published; their new owner decides about them."""

    route: str
    entries: tuple[Entry, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class LaneMismatch(Event):
    """A row stands in a lane that its key does not belong to: its writer computes lanes wrongly."""

    entry: Entry
    expected: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Reached(Event):
    """The broker of a route answered a look that was taken while there was nothing to send."""

    route: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Paused(Event):
    """The broker cannot be reached; the route waits and tries again after `delay`."""

    route: str
    error: str
    delay: timedelta


@dataclass(frozen=True, slots=True, kw_only=True)
class Resumed(Event):
    """The broker answers again."""

    route: str
    after: timedelta


@dataclass(frozen=True, slots=True, kw_only=True)
class StoreLost(Event):
    """The database cannot be reached or is read-only; tried again after `delay`."""

    relay: str
    error: str
    delay: timedelta


@dataclass(frozen=True, slots=True, kw_only=True)
class StoreBack(Event):
    """The database answers again."""

    relay: str


# The consumer


@dataclass(frozen=True, slots=True, kw_only=True)
class ConsumerStarted(Event):
    """A consumer subscribed to its topics."""

    consumer: str
    topics: tuple[str, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class Subscribed(Event):
    """Messages arrive from now on; the broker, if there is one, knows of the subscription."""

    consumer: str
    warnings: tuple[str, ...] = ()
    """Why it may not receive all of its topics."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ConsumerStopped(Event):
    """A consumer gave back what it held and ended."""

    consumer: str
    error: str | None = None
    """Why, where nobody asked it to."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Handling(Event):
    """The inbox row is written in the open transaction; the handler is about to run."""

    consumer: str
    message: Message
    handler: str = field(default="", compare=False)
    """The name of the function."""


@dataclass(frozen=True, slots=True, kw_only=True)
class RolledBack(Event):
    """The transaction in which the handler ran has failed, or its commit was not confirmed."""

    consumer: str
    message: Message


@dataclass(frozen=True, slots=True, kw_only=True)
class Handled(Event):
    """The handler returned; nothing is committed yet."""

    consumer: str
    message: Message


@dataclass(frozen=True, slots=True, kw_only=True)
class Committed(Event):
    """Effect and inbox row are committed; the delivery is not acknowledged yet."""

    consumer: str
    message: Message
    seconds: float


@dataclass(frozen=True, slots=True, kw_only=True)
class BatchDivided(Event):
    """A batch was rolled back; its messages are tried again, in smaller parts or alone."""

    consumer: str
    count: int
    error: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Acknowledged(Event):
    """The broker knows that the message is done."""

    consumer: str
    message: Message


@dataclass(frozen=True, slots=True, kw_only=True)
class Duplicate(Event):
    """A copy of a message whose effect is already there; acknowledged without a second one."""

    consumer: str
    message: Message
    stale: bool = False
    """No copy, but too late: one of its key with the same or a higher version had an effect."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Stored(Event):
    """The message waits in the inbox: for a try that counts, or for an earlier one of its key."""

    consumer: str
    message: Message


@dataclass(frozen=True, slots=True, kw_only=True)
class GapSkipped(Event):
    """The version before this one did not come in time: the key goes on without it."""

    consumer: str
    message: Message


@dataclass(frozen=True, slots=True, kw_only=True)
class HandlerFailed(Event):
    """The handler raised; everything was rolled back and the message comes again."""

    consumer: str
    message: Message
    error: str
    attempt: int
    delay: timedelta
    exception: BaseException | None = field(default=None, compare=False)
    """What was raised, with its traceback; only here, never stored."""


@dataclass(frozen=True, slots=True, kw_only=True)
class DeadLettered(Event):
    """The consumer gave the message up; it is kept with the reason, in the inbox or the broker."""

    consumer: str
    message: Message
    error: str
    exception: BaseException | None = field(default=None, compare=False)
    """What was raised, with its traceback; only here, never stored."""


@dataclass(frozen=True, slots=True, kw_only=True)
class DeadLetterFailed(Event):
    """The dead-letter target did not take the message; it was not acknowledged."""

    consumer: str
    message: Message
    error: str


@dataclass(frozen=True, slots=True, kw_only=True)
class AcknowledgeFailed(Event):
    """The effect is committed but the broker was not told; a copy will come and be dropped."""

    consumer: str
    message: Message
    error: str


@dataclass(frozen=True, slots=True, kw_only=True)
class ConsumerPaused(Event):
    """The consumer's own database or its broker cannot be reached; no delivery is spent."""

    consumer: str
    error: str
    delay: timedelta
    stored: bool = False
    """Whether the work on stored messages pauses; that on new ones is a matter of its own."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ConsumerResumed(Event):
    """The consumer works again."""

    consumer: str
    stored: bool = False
    """As for `ConsumerPaused`."""


# The process, and people


@dataclass(frozen=True, slots=True, kw_only=True)
class Stopping(Event):
    """The process was told to end; what has begun is ended first."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Warned(Event):
    """Something will go wrong though everything runs; `cure` says what to do."""

    about: str
    problem: str
    cure: str


@dataclass(frozen=True, slots=True, kw_only=True)
class DeskActed(Event):
    """A person changed rows: replayed, discarded, released or pruned them."""

    action: str
    count: int


Observer = Callable[[Event], None]
