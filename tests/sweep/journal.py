"""What happened to one tenant, as plain data for the checker. Times are seconds from the start."""

import math
from collections import Counter
from dataclasses import dataclass, field
from typing import NamedTuple


class Put(NamedTuple):
    label: str
    route: str
    key: str | None
    consumer: str
    """The consumer in which it has the behaviour and the duration."""
    behaviour: str
    seconds: float
    due_at: float = 0
    expires_at: float = math.inf
    is_sensitive: bool = False
    refusal: str | None = None
    """How the broker fails it."""
    has_second_type: bool = False
    is_urgent: bool = False
    """Whether another process is free for it, while a long call runs."""
    version: int | None = None
    at: float = 0


class UniquePut(NamedTuple):
    """One that the producer has committed, with or without a message."""

    label: str
    claim: tuple
    """Identifies the message type and the value."""
    at: float
    window: float
    is_written: bool


class Edit(NamedTuple):
    """A committed put with `until_start`; all have the same value."""

    label: str
    call: str | None
    """The label of the call that it wrote or joined; None if that had no row."""
    runs_before: int
    """How many runs had started at its commit."""


class TickRead(NamedTuple):
    """A stored tick in the result of a worker's read."""

    at: float
    label: str
    process: str
    was_attempted: bool
    """Also true after an operator's replay."""


@dataclass
class Run:
    """One start of a handler."""

    consumer: str
    label: str
    process: str
    began: float
    call_began: float | None = None
    """When the `on_batch` handler that has reached it was called."""
    continues_batch: bool = False
    follow_up_id: str | None = None
    ended: float = math.inf
    attempt: int = 1
    is_call: bool = False
    """Whether it has no transaction."""
    outcome: str | None = None
    """`returned`, `cancelled`, or the behaviour that failed it; None after any other error."""
    follows_commit: bool = False
    """Whether the message's inbox row was already committed."""
    committed_without_lane: bool = False
    has_committed_put: bool = False
    lease_ended: float = math.inf
    """The end of the lease on its lane, as it stood when the run ended."""


@dataclass
class Publish:
    """One message in a relay's call to the broker."""

    label: str
    process: str
    at: float
    is_leased: bool
    kept_lane: bool = True
    """Whether the lane was still leased at the answer."""
    answer: str | None = None
    """`confirmed`, or the name of the error."""


@dataclass
class Pause:
    consumer: str
    """Or `route NAME`."""
    process: str | None
    """The process that reported it; None for the operator's command."""
    began: float
    ended: float = math.inf
    follows_failover: bool = False


class Sample(NamedTuple):
    at: float
    unfinished: frozenset
    is_healthy: bool
    has_ready_rows: frozenset
    """The names of those consumers."""
    unheld: frozenset
    """The pairs that are ready, although a waiting or parked row blocks their key."""


class Return(NamedTuple):
    """A delivery that a consumer gave back by unsubscribing, with no stop or broker fault."""

    consumer: str
    label: str
    count: int
    """Which delivery of the message it was."""
    at: float


class Report(NamedTuple):
    """What `status` says of one consumer at the end."""

    skipped: int
    lost: int
    """The size of its gaps, if it has the problem `messages_lost`."""


@dataclass
class Journal:
    """Unless stated otherwise, a set holds pairs of a consumer and a message's label."""

    puts: dict = field(default_factory=dict)
    """By message id, in commit order; also each tick, and the hook that each dead task is owed."""
    unique_puts: list = field(default_factory=list)
    edits: list = field(default_factory=list)
    schedule_began: float = math.inf
    """When the periodic task's record was created."""
    stored_ticks: list = field(default_factory=list)
    """Their times, in commit order, without those that a restore or failover has undone."""
    stored_hooks: list = field(default_factory=list)
    """Likewise, the id of each dead call and the label of its hook."""
    hooks_of_expired: set = field(default_factory=set)
    """The labels of the hooks that a rate limit does not count."""
    skips: list = field(default_factory=list)
    """From the audit log: the first and the last skipped tick, their number, and when."""
    task_pauses: list = field(default_factory=list)
    """From the audit log: when the periodic task was paused, and when it was resumed."""
    tick_reads: list = field(default_factory=list)
    ticks_unfinished_at: list = field(default_factory=list)
    """The times at which a query returned an unfinished tick."""
    leaks: set = field(default_factory=set)
    """The places in which a secret was seen."""
    runs: list = field(default_factory=list)
    effects: list = field(default_factory=list)
    """Pairs in commit order, as the database has them at the end."""
    commits: list = field(default_factory=list)
    """Likewise, for the inbox rows that followed a call or a handler that put nothing."""
    publishes: list = field(default_factory=list)
    receipts: list = field(default_factory=list)
    """The consumer, process and time of each delivery from the broker."""
    stores: list = field(default_factory=list)
    """Likewise, of each delivery that was stored."""
    dead_settles: list = field(default_factory=list)
    """The label and time of each settle by which a relay gave up a message."""
    unleased_calls: list = field(default_factory=list)
    """Calls that began without a lease on their lane."""
    unowned_settles: list = field(default_factory=list)
    """The times at which a process settled a row in a lane that it did not own."""
    unrecorded_acks: list = field(default_factory=list)
    """The pair and the time of each acknowledgement without an inbox row or a stored row."""
    dead: dict = field(default_factory=dict)
    """By pair: the first reason."""
    cancels: dict = field(default_factory=dict)
    """By pair: when an operator asked to cancel it."""
    cancelled: list = field(default_factory=list)
    """The pair, time and outcome of each cancellation that was not too late."""
    replays: list = field(default_factory=list)
    """The pair and the time of each replay of a dead letter."""
    unlisted: list = field(default_factory=list)
    """The pair and the time of each long attempt that no worker listed."""
    dead_in_outbox: set = field(default_factory=set)
    """The labels that a relay has given up."""
    resent: set = field(default_factory=set)
    """The labels that an operator or the broker has sent again."""
    repaired: set = field(default_factory=set)
    """Selected by a repair, which stores them in the inbox."""
    delivered_after_repair: set = field(default_factory=set)
    """Repaired, although the broker still had them."""
    hurried: set = field(default_factory=set)
    """The consumers whose waiting messages an operator has retried."""
    has_deleted_records: bool = False
    """Whether a command may have deleted inbox rows or the versions of keys."""
    unrefused: list = field(default_factory=list)
    """Commands that a guard should have refused."""
    unwarned: set = field(default_factory=set)
    """Dead letters that were replayed without a warning, although their keys had continued."""
    pauses: list = field(default_factory=list)
    reported_outages: list = field(default_factory=list)
    """Their times; a long wait for the only connection is one too."""
    samples: list = field(default_factory=list)
    faults: list = field(default_factory=list)
    """The kind, start and end of each fault that no handler caused."""
    crashes: list = field(default_factory=list)
    """The pair and the time of each kill by a handler."""
    purged: set = field(default_factory=set)
    """Lost by the broker or by a restore."""
    deleted_unread: list = field(default_factory=list)
    """The pair of each delivery that the broker's retention has deleted."""
    returns: list = field(default_factory=list)
    skipped: list = field(default_factory=list)
    """The consumer and the label, if the event has an id, of each `Skipped`."""
    reports: dict = field(default_factory=dict)
    """By consumer; filled at the end."""
    undone: set = field(default_factory=set)
    """Stored messages whose put a failover has lost; they must have no effect."""
    given_up: set = field(default_factory=set)
    """Deleted by an operator, or lost and reported as beyond repair."""
    unordered: set = field(default_factory=set)
    """An operator was warned of their order, or chose to break it."""
    reprocessed: Counter = field(default_factory=Counter)
    comparisons: list = field(default_factory=list)
    """For each `reconcile`: how many messages it checked, and whether it warned."""
    errors: list = field(default_factory=list)
    """Unexpected exceptions."""
