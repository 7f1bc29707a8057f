"""The codes of problems, which label the gauge `postroom_problems`.

Each code needs a rule in `observe/alerts.yml`, a section in the runbook and a row in the reference
of the metrics; `tests/observe/test_alerts.py` checks all three.
"""

from dataclasses import asdict, dataclass
from enum import StrEnum, auto

from postroom.checks.finding import POSTROOM, Finding, Program
from postroom.operations.notices import Notice


class ProblemCode(StrEnum):
    """A kind of problem. Users' alert rules contain the values, so those cannot change."""

    BROKER_DOWN = auto()
    CONNECTOR_DOWN = auto()
    CONSUMER_BEHIND = auto()
    CONSUMER_PAUSED = auto()
    CONSUMER_STALLED = auto()
    DATABASE_DOWN = auto()
    DATABASE_UNSAFE = auto()
    DEAD_LETTERS = auto()
    DISCOVERY_FAILED = auto()
    HANDLER_FAILING = auto()
    HANDLER_SLOW = auto()
    MESSAGE_TOO_OLD = auto()
    MESSAGES_LOST = auto()
    MESSAGES_REFUSED = auto()
    NO_RELAY = auto()
    NO_SUBSCRIPTION = auto()
    NO_WORKER = auto()
    OPERATOR_PAUSED = auto()
    OUTBOX_ABANDONED = auto()
    PAUSE_IGNORED = auto()
    POSSIBLE_GAP = auto()
    REPLICATION_LAG = auto()
    ROUTE_PAUSED = auto()
    SCHEDULE_UNRECORDED = auto()
    SERVER_CHANGED = auto()
    TICK_LATE = auto()
    WORKER_RESTARTS = auto()


@dataclass(frozen=True, slots=True, kw_only=True)
class StatusFinding(Finding):
    """A problem of the status; its code, `route`, `consumer` and `task` are the gauge's labels."""

    code: ProblemCode
    task: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class StatusNotice(Notice):
    """A warning that has an alert, but leaves the status healthy: it may need no action."""

    code: ProblemCode
    consumer: str | None = None
    finding: StatusFinding | None = None
    """The message, with its quoted error and its command separate."""


def as_notice(finding: StatusFinding) -> StatusNotice:
    """Return the finding as a warning that leaves the status healthy."""
    message = finding.sentence()
    return StatusNotice(
        code=finding.code, message=message, consumer=finding.consumer, finding=finding
    )


def sentence_of(notice: Notice, outbox: str | None = None, program: Program = POSTROOM) -> str:
    """Return the message of a notice, with its command for this outbox."""
    finding = notice.finding if isinstance(notice, StatusNotice) else None
    return notice.message if finding is None else finding.sentence(outbox, program)


def with_code(code: ProblemCode, finding: Finding) -> StatusFinding:
    """Return the finding of a check as a problem of the status."""
    return StatusFinding(**asdict(finding), code=code)
