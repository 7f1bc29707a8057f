"""The events that observers receive; logs, metrics, tests and the lab are built on them."""

from collections.abc import Callable
from dataclasses import dataclass, field
from datetime import timedelta

from postroom.message import Entry, Message
from postroom.store.lane import Lane
from postroom.store.outcome import SkipReason as SkipReason


@dataclass(frozen=True, slots=True, kw_only=True)
class Event:
    """The base class of all events."""

    outbox: str | None = None
    """The name of the outbox that the event is about, if it has one."""


# The relay


@dataclass(frozen=True, slots=True, kw_only=True)
class RelayStarted(Event):
    """A relay started."""

    relay: str
    routes: tuple[str, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class RelayStopped(Event):
    """A relay gave up its lanes and stopped."""

    relay: str
    error: str | None = None
    """The error that stopped it; None after a requested stop."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Renewed(Event):
    """The relay's lease was renewed and is valid for `remaining`."""

    relay: str
    remaining: timedelta


@dataclass(frozen=True, slots=True, kw_only=True)
class Turned(Event):
    """A relay loop ran, and should run again before `within` elapses."""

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
    """The relay gave up these lanes, to rebalance or to stop."""

    relay: str
    lanes: tuple[Lane, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class LanesLost(Event):
    """Another relay took these lanes, or the lease expired by the local clock."""

    relay: str
    lanes: tuple[Lane, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class Read(Event):
    """A batch was read and none of it is sent yet."""

    route: str
    entries: tuple[Entry, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class Publishing(Event):
    """These messages are about to be published."""

    route: str
    entries: tuple[Entry, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class Published(Event):
    """The publish of these messages returned; nothing is settled yet."""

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
    """The message was refused temporarily and will be retried after `delay`."""

    entry: Entry
    delay: timedelta
    error: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Dead(Event):
    """The message is dead; `blocks` is true if it is parked and holds the rest of its key."""

    entry: Entry
    error: str
    blocks: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class Dropped(Event):
    """A message of an `at_most_once` route was not confirmed, and is already deleted."""

    entry: Entry
    error: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Suspected(Event):
    """After `suspect_after` consecutive unknown outcomes, the message is sent alone."""

    entry: Entry
    error: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Held(Event):
    """These rows wait behind an earlier message of their key."""

    route: str
    count: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Swept(Event):
    """Due retries, due scheduled messages and unblocked held rows became ready."""

    due: int
    scheduled: int
    freed: int


@dataclass(frozen=True, slots=True, kw_only=True)
class SettleRefused(Event):
    """The rows changed owner during the publish; the new owner settles them."""

    route: str
    entries: tuple[Entry, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class Reached(Event):
    """The broker responded to a probe while the route was idle."""

    route: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Paused(Event):
    """The broker cannot be reached; the route waits and tries again after `delay`."""

    route: str
    error: str
    delay: timedelta


@dataclass(frozen=True, slots=True, kw_only=True)
class Resumed(Event):
    """The broker is reachable again."""

    route: str
    after: timedelta


@dataclass(frozen=True, slots=True, kw_only=True)
class StoreLost(Event):
    """The database is unreachable, read-only or failing; the relay retries after `delay`."""

    relay: str
    error: str
    delay: timedelta


@dataclass(frozen=True, slots=True, kw_only=True)
class StoreBack(Event):
    """The database is available again."""

    relay: str


# The consumer


@dataclass(frozen=True, slots=True, kw_only=True)
class ConsumerStarted(Event):
    """A consumer started on these topics; `Subscribed` follows when it can receive."""

    consumer: str
    topics: tuple[str, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class Subscribed(Event):
    """The consumer is receiving; its subscription is active on the broker, if it has one."""

    consumer: str
    warnings: tuple[str, ...] = ()
    """Why it may not receive all of its topics."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ConsumerStopped(Event):
    """A consumer returned its unfinished deliveries and stopped."""

    consumer: str
    error: str | None = None
    """The error that stopped it; None after a requested stop."""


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
class Noted(Event):
    """A handler without a transaction added a line to its message's timeline."""

    consumer: str
    message: Message
    text: str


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
class LockWait(Event):
    """The consumer waits for another transaction; repeated `within` that time while it does.

    With `stalled`, a statement is blocked. Otherwise one key waits and the others continue.
    """

    consumer: str
    reason: str
    stalled: bool
    within: timedelta


@dataclass(frozen=True, slots=True, kw_only=True)
class Acknowledged(Event):
    """The message was acknowledged to the broker."""

    consumer: str
    message: Message


@dataclass(frozen=True, slots=True, kw_only=True)
class Duplicate(Event):
    """A duplicate was skipped; it is acknowledged without a second effect."""

    consumer: str
    message: Message
    stale: bool = False
    """True if it is not a duplicate, but its key had already reached this version or higher."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Skipped(Event):
    """A delivery or a stored message ended without an effect, and is not retried.

    It comes in addition to the message's `Duplicate`, `Committed`, `Stored` or `DeadLettered`.
    """

    consumer: str
    reason: SkipReason
    type: str
    message_id: str | None = None
    """None for a duplicate among several messages that were stored together."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Stored(Event):
    """The message was stored for a later attempt, or behind an earlier one of its key."""

    consumer: str
    message: Message


@dataclass(frozen=True, slots=True, kw_only=True)
class GapSkipped(Event):
    """The previous version did not arrive in time; the key continues without it."""

    consumer: str
    message: Message


@dataclass(frozen=True, slots=True, kw_only=True)
class HandlerFailed(Event):
    """The handler raised and was rolled back; the message will be retried."""

    consumer: str
    message: Message
    error: str
    attempt: int
    delay: timedelta
    exception: BaseException | None = field(default=None, compare=False, repr=False)
    """The exception, with its traceback; it is never stored, and may quote a sensitive payload."""


@dataclass(frozen=True, slots=True, kw_only=True)
class DeadLettered(Event):
    """The message became a dead letter, kept with the reason in the inbox or the broker."""

    consumer: str
    message: Message
    error: str
    exception: BaseException | None = field(default=None, compare=False, repr=False)
    """The exception, with its traceback; it is never stored, and may quote a sensitive payload."""


@dataclass(frozen=True, slots=True, kw_only=True)
class DeadLetterFailed(Event):
    """Writing the dead letter failed; the message was not acknowledged."""

    consumer: str
    message: Message
    error: str


@dataclass(frozen=True, slots=True, kw_only=True)
class AcknowledgeFailed(Event):
    """The acknowledgement failed after the commit; the redelivery will be dropped."""

    consumer: str
    message: Message
    error: str


@dataclass(frozen=True, slots=True, kw_only=True)
class ConsumerPaused(Event):
    """The consumer's database or broker is unreachable; no attempt is counted."""

    consumer: str
    error: str
    delay: timedelta
    stored: bool = False
    """True if the pause applies to stored messages; new deliveries pause separately."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ConsumerResumed(Event):
    """The consumer resumed."""

    consumer: str
    stored: bool = False
    """As for `ConsumerPaused`."""


# Many outboxes


@dataclass(frozen=True, slots=True, kw_only=True)
class OutboxAdded(Event):
    """The discovery callback listed a new outbox, or a new URL for one."""


@dataclass(frozen=True, slots=True, kw_only=True)
class OutboxRemoved(Event):
    """The discovery callback no longer lists the outbox; its relay and consumers stop."""


@dataclass(frozen=True, slots=True, kw_only=True)
class OutboxFailed(Event):
    """The relay or a consumer of one of many outboxes failed, and restarts after `delay`."""

    part: str
    """`relay`, or `consumer NAME`."""
    error: str
    delay: timedelta


# The process and operators


@dataclass(frozen=True, slots=True, kw_only=True)
class Stopping(Event):
    """The process received a stop request and is finishing in-flight work."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Warned(Event):
    """A problem was detected that does not stop the process; `cure` is the fix."""

    about: str
    problem: str
    cure: str


@dataclass(frozen=True, slots=True, kw_only=True)
class DeskActed(Event):
    """An operator replayed, discarded, released or pruned rows, or changed a pause."""

    action: str
    count: int


@dataclass(frozen=True, slots=True, kw_only=True)
class OperatorPaused(Event):
    """This process obeys an operator's pause; a consumer's `route` is `inbox:NAME`."""

    route: str
    actor: str
    reason: str


@dataclass(frozen=True, slots=True, kw_only=True)
class OperatorResumed(Event):
    """This process continues after an operator's pause."""

    route: str


Observer = Callable[[Event], None]
