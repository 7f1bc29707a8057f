"""The codes of problems, which label the gauge `postroom_problems`.

Each code needs a rule in `observe/alerts.yml`, a section in the runbook and a row in the reference
of the metrics; `tests/observe/test_alerts.py` checks all three.
"""

from dataclasses import asdict, dataclass, replace
from enum import StrEnum, auto
from typing import Self

from postroom.checks.finding import Finding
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


_ALERTS = {
    ProblemCode.DATABASE_DOWN: "notmonitored",
    ProblemCode.ROUTE_PAUSED: "brokerdown",
    ProblemCode.SERVER_CHANGED: "failover",
}
"""The alerts that are not named after their code."""


@dataclass(frozen=True, slots=True, kw_only=True)
class StatusFinding(Finding):
    """A problem of the status; its code, `route`, `consumer` and `task` are the gauge's labels."""

    code: ProblemCode
    task: str = ""
    message_id: str | None = None
    """Set if it is about one message."""
    is_about_keys: bool = False
    """Whether it is about the blocked keys of `route`."""
    routes: tuple[str, ...] = ()
    """Those of its messages, if it has no single `route`."""

    @property
    def link(self) -> str:
        """The section of the manual's runbook that explains this kind of problem."""
        alert = _ALERTS.get(self.code, self.code.replace("_", ""))
        return f"guides/runbook.md#postroom{alert}"

    def with_next_step(self) -> Self:
        """Return it with the runbook as its next step, unless it has a better one."""
        return self if self.fix or self.command else replace(self, fix=f"see docs/{self.link}")


@dataclass(frozen=True, slots=True, kw_only=True)
class StatusNotice(Notice):
    """A warning that has an alert, but leaves the status healthy: it may need no action."""

    code: ProblemCode
    consumer: str | None = None


def with_code(code: ProblemCode, finding: Finding) -> StatusFinding:
    """Return the finding of a check as a problem of the status."""
    return StatusFinding(**asdict(finding), code=code)
