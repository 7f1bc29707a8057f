"""The status of one outbox, and the overview of many."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from typing import Literal, NamedTuple

from postroom.broker import Gap, QueueStatus
from postroom.consumer.skip_advice import total_skips
from postroom.message import State
from postroom.operations.notices import Notice, with_outbox_option
from postroom.operations.running import RunningMessage, running_messages
from postroom.operations.status.problems import ProblemCode, StatusFinding
from postroom.policies.schedule import MISSED_AFTER
from postroom.store import Pause, RelayStatus
from postroom.store.external import ReplicationStatus
from postroom.store.tasks import ScheduleRecord
from postroom.store.workers import SkipCount, Worker

UNSENT = (State.READY, State.WAITING, State.HELD)
PENDING = (*UNSENT, State.SCHEDULED)
HealthStatus = Literal["healthy", "degraded", "unhealthy"]


class ParkedKey(NamedTuple):
    """A key, and the dead letter that blocks it."""

    key: str
    message_id: str


@dataclass(frozen=True, slots=True, kw_only=True)
class RouteStatus:
    """The outbox rows of one route."""

    name: str
    counts: Mapping[State, int]
    """Rows by state; every state is present."""
    oldest_at: datetime | None
    """When the oldest unsent message became due: at its put, or at its `deliver_at`."""
    errors: Sequence[str]
    """A sample of the reasons why messages wait for a retry."""
    dead_since: datetime | None = None
    """When the oldest dead message became dead."""
    dead_cause: str = ""
    """The error of the first dead message, with `*` in place of its values."""
    blocked_keys: int = 0
    parked: Sequence[ParkedKey] = ()
    """The first few keys that dead letters block, oldest first."""
    operator_pause: Pause | None = None
    """Set from `postroom pause` until `resume`."""
    lock_errors: Sequence[str] = ()
    """Those of `errors` that stand for a locked inbox row."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ConsumerStatus:
    """The inbox of one consumer."""

    name: str
    counts: Mapping[State, int]
    """Stored messages by state; every state is present."""
    oldest_at: datetime | None
    """When the oldest unhandled message was stored, plus the time that its key has been running."""
    errors: Sequence[str]
    """A sample of the reasons why messages wait for a handler or have failed repeatedly."""
    running: int
    """The number of live processes that serve its stored messages."""
    paused: bool
    """Whether one of its processes is paused by an outage."""
    handled_ids: int
    """The number of inbox ids."""
    dead_since: datetime | None = None
    """When the oldest dead message became dead."""
    dead_cause: str = ""
    """The error of the first dead message, with `*` in place of its values."""
    blocked_keys: int = 0
    parked: Sequence[ParkedKey] = ()
    """The first few keys that dead letters block, oldest first."""
    pause_reason: str | None = None
    """Why it is `paused`, if it has reported that."""
    handling_since: datetime | None = None
    """When its slowest running handler began, if it has reported a slow one."""
    silent_since: datetime | None = None
    """Its last heartbeat, if no process is alive and one did not stop cleanly."""
    operator_pause: Pause | None = None
    """Set from `postroom pause` until `resume`."""
    workers: Sequence[Worker] = ()
    """Its processes, including those that have recently stopped or were lost."""
    started: int = 0
    """How many of its ready messages are among `attempts`."""
    lock_errors: Sequence[str] = ()
    """Those of `errors` that stand for a locked inbox row."""
    unhandled_types: Mapping[str, str] = field(default_factory=dict)
    """By those of `errors` that stand for a missing handler: its message type."""

    @property
    def attempts(self) -> Sequence[RunningMessage]:
        """What its live processes have been running for a few seconds or more, oldest first."""
        return running_messages(self.workers)

    @property
    def skipped(self) -> Sequence[SkipCount]:
        """Its deliveries that ended without an effect, by reason and type."""
        return total_skips(self.workers)

    @property
    def has_worker(self) -> bool:
        """Whether a process is alive; on SQLite, a slow handler blocks its heartbeat."""
        return self.running > 0 or bool(self.attempts)

    @property
    def is_alive(self) -> bool:
        """Like `has_worker`, but also in the mode `broker`, whose workers may have no lease."""
        return self.has_worker or any(worker.is_alive for worker in self.workers)


@dataclass(frozen=True, slots=True, kw_only=True)
class BrokerStatus:
    """The reachability and the queues of one broker."""

    name: str
    """The broker's name in the settings."""
    url: str
    """Without passwords."""
    reachable: bool
    """True even if its topology is missing."""
    error: str | None
    """Why it cannot be used."""
    queues: Sequence[QueueStatus] | None
    """None if the broker cannot list its queues or cannot be used."""
    lag: Mapping[str, int] = field(default_factory=dict)
    """Always empty: every broker's backlog is in `queues`."""
    dead_since: Mapping[str, datetime] = field(default_factory=dict)
    """Only for `Monitor`: by group, when the oldest dead letter became dead."""
    unlisted: str | None = None
    """Why this client may not list the queues, although it can use the broker."""
    counts_in_flight: bool = True
    """False if the `out` of its queues leaves out the deliveries to other processes."""
    stalled: Sequence[QueueStatus] = ()
    """The queues of unknown age that did not shrink, while their consumer committed nothing."""

    @property
    def dead_letters(self) -> int:
        """The number of dead letters of all groups."""
        return sum(queue.dead for queue in self.queues or ())


@dataclass(frozen=True, slots=True, kw_only=True)
class PeriodicStatus:
    """What has become of the ticks of one periodic task."""

    last_run_at: datetime | None = None
    """When its last attempt ended; None if no worker has recorded one."""
    last_result: Literal["succeeded", "failed", "cancelled"] | None = None
    activity: Literal["running", "failing", "waiting"] | None = None
    """That of its oldest unfinished call; None if its last tick is finished."""
    due_since: datetime | None = None
    """The time of the oldest tick that has not started, while one is unfinished."""
    operator_pause: Pause | None = None
    """Set from `postroom pause --task` until `resume`."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Status:
    """A snapshot of the outbox, the relays, the consumers and the brokers."""

    at: datetime
    store: str
    """The store's URL, without passwords."""
    schema_version: int
    routes: Sequence[RouteStatus]
    """The routes that have rows or a pause, by name."""
    blocked_keys: int
    """Keys of the outbox and the inboxes whose head is waiting or parked."""
    relays: Sequence[RelayStatus]
    consumers: Sequence[ConsumerStatus]
    """By name."""
    brokers: Sequence[BrokerStatus]
    """The default one first."""
    problems: Sequence[str] = ()
    """What needs attention, as sentences; empty if the system is healthy."""
    warnings: Sequence[Notice] = ()
    consumer_databases: Mapping[str, str | None] = field(default_factory=dict)
    """By consumer, why its own database cannot be read; None or missing if it can."""
    replication: ReplicationStatus | None = None
    """The state of the connector that publishes the external routes; None without such a route."""
    findings: Sequence[StatusFinding] = ()
    """The `problems`, with their parts and commands separate."""
    consumer_outboxes: Mapping[str, Status] = field(default_factory=dict)
    """By consumer, the routes and relays of its own database, where its handlers put messages."""
    schedules: Sequence[ScheduleRecord] = ()
    """The periodic tasks that a process has started, by consumer and name."""
    periodic: Mapping[tuple[str, str], PeriodicStatus] = field(default_factory=dict)
    """The runs of the `schedules`, by consumer and name."""
    needs_broker: bool = True
    """False with only tasks and local routes; `brokers` then has the default one, unread."""
    gaps: Sequence[Gap] = ()
    """What brokers have deleted unread, unless an operator has cleared it."""
    is_read_only: bool = False
    """Whether the database refuses writes, as a replica does."""

    def runs_of(self, schedule: ScheduleRecord) -> PeriodicStatus:
        """Return what has become of the task's ticks."""
        return self.periodic.get((schedule.consumer, schedule.name), PeriodicStatus())

    def lateness(self, schedule: ScheduleRecord) -> timedelta:
        """Return for how long the task's oldest tick that has not started has been due."""
        runs = self.runs_of(schedule)
        if schedule.next_tick is None or runs.operator_pause is not None:
            return timedelta(0)
        return self.at - min(schedule.next_tick, runs.due_since or self.at, self.at)

    def is_late(self, schedule: ScheduleRecord) -> bool:
        """Return whether one of the task's ticks has not started in time."""
        return self.lateness(schedule) > MISSED_AFTER

    def state_of(self, schedule: ScheduleRecord) -> str:
        """Return the task's state in a few words; `on time` only if its ticks run and succeed."""
        runs = self.runs_of(schedule)
        if schedule.next_tick is None:
            return "no longer declared"
        if runs.operator_pause is not None:
            return "paused"
        if self.is_late(schedule):
            return "late"
        if any(inbox.operator_pause for inbox in self.consumers if inbox.name == schedule.consumer):
            return "consumer paused"
        if runs.activity is not None:
            return runs.activity
        return "on time" if runs.last_result in {None, "succeeded"} else f"{runs.last_result}"

    @property
    def health(self) -> HealthStatus:
        """`unhealthy` if a broker or database cannot be used, `degraded` for any other problem."""
        is_down = any(one.code is ProblemCode.DATABASE_DOWN for one in self.findings)
        if (
            is_down
            or any(one.error for one in self.brokers)
            or any(self.consumer_databases.values())
        ):
            return "unhealthy"
        return "degraded" if self.problems else "healthy"

    @property
    def attempts(self) -> Sequence[RunningMessage]:
        """The running attempts of all consumers, oldest first."""
        return running_messages(worker for inbox in self.consumers for worker in inbox.workers)

    @property
    def unsent(self) -> int:
        """The outbox's messages that are ready, waiting or held."""
        return sum(route.counts[state] for route in self.routes for state in UNSENT)

    @property
    def dead(self) -> int:
        """The outbox's dead messages."""
        return sum(route.counts[State.DEAD] for route in self.routes)


@dataclass(frozen=True, slots=True, kw_only=True)
class Overview:
    """A snapshot of many outboxes."""

    outboxes: Mapping[str, Status | str]
    """By name: the status, with the outbox's own queues only, or why it cannot be read."""
    shared: Status
    """The brokers, and the queues and consumers that belong to no outbox."""
    discovery: Sequence[str] = ()
    """Why outboxes are missing from this snapshot."""

    def findings_of(self, name: str) -> Sequence[StatusFinding]:
        """Return the findings of one outbox."""
        status = self.outboxes[name]
        if isinstance(status, Status):
            return status.findings
        # A driver's error has its suggested command in the text.
        problem = with_outbox_option(status, name)
        return [
            StatusFinding(
                code=ProblemCode.DATABASE_DOWN, about="", problem=problem
            ).with_next_step()
        ]

    def problems_of(self, name: str) -> Sequence[str]:
        """Return the problems of one outbox."""
        return [finding.sentence() for finding in self.findings_of(name)]

    @property
    def problems(self) -> Sequence[str]:
        """All problems; those of an outbox start with its name."""
        own = (
            f"outbox {name}: {finding.sentence(name)}"
            for name in self.outboxes
            for finding in self.findings_of(name)
        )
        return (*self.discovery, *self.shared.problems, *own)

    @property
    def health(self) -> HealthStatus:
        """`unhealthy` if `shared` is or no outbox can be read, `degraded` for less."""
        readable = any(isinstance(one, Status) for one in self.outboxes.values())
        if self.shared.health == "unhealthy":
            return "unhealthy"
        if not readable and (self.outboxes or self.discovery):
            return "unhealthy"
        return "degraded" if self.problems else "healthy"
