"""The results of a lab run, and their JSON form."""

import json
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path

from postroom.lab.timeline import Timeline
from postroom.lab.verification import Verdict

FIGURES = ("lost", "duplicate_effects", "out_of_order", "stuck", "ghosts")
"""The figures that must be zero."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Result:
    """The result of one scenario."""

    name: str
    summary: str
    verdict: Verdict
    killed: Mapping[str, int] = field(default_factory=dict)
    """The number of processes killed with SIGKILL, by role."""
    recovery_seconds: float
    """Time from the end of the last fault until the backlog drained."""
    seconds: float
    """The scenario's total duration."""
    checks: Sequence[tuple[str, bool]] = ()
    """The scenario's own checks, as (description, passed)."""
    notes: Sequence[str] = ()
    """The scenario's own measurements."""
    timeline: Timeline = field(default_factory=Timeline)

    @property
    def kills(self) -> int:
        """The total number of processes killed with SIGKILL."""
        return sum(self.killed.values())

    @property
    def passed(self) -> bool:
        """Whether all `FIGURES` are zero and all checks passed."""
        return self.verdict.clean and not self.failed

    @property
    def failed(self) -> Sequence[str]:
        """The descriptions of the failed checks."""
        return [what for what, passed in self.checks if not passed]

    def figures(self) -> Mapping[str, int]:
        """Return the figures that must be zero."""
        return {name: getattr(self.verdict, name) for name in FIGURES}

    def to_dict(self) -> Mapping[str, object]:
        """Return the result as it goes into the JSON file."""
        verdict = self.verdict
        return {
            "name": self.name,
            "summary": self.summary,
            "passed": self.passed,
            **self.figures(),
            "resent": verdict.resent,
            "kills": self.kills,
            "killed": dict(self.killed),
            "recovery_seconds": round(self.recovery_seconds, 3),
            "messages": verdict.messages,
            "dead": verdict.dead,
            "parked": verdict.parked,
            "ordered_amount": verdict.ordered_amount,
            "effect_amounts": dict(verdict.effect_amounts),
            "seconds": round(self.seconds, 3),
            "checks": [{"what": what, "held": passed} for what, passed in self.checks],
            "notes": list(self.notes),
        }


@dataclass(frozen=True, slots=True, kw_only=True)
class Report:
    """One run of the lab."""

    seed: int
    plant: str = ""
    scenarios: Sequence[Result] = ()
    skipped: Mapping[str, str] = field(default_factory=dict)
    """The reason for each skipped scenario, by name."""
    naive: Result | None = None
    """The same storm on "save, then publish"; None when it was not run."""
    store: str = "sqlite"
    broker: str = "sqlite"
    note: str = ""
    """What a reader must know about the broker."""
    kept: str = ""
    """The name prefix of the schemas kept on a server."""

    @property
    def passed(self) -> bool:
        """Whether every scenario passed; the baseline is ignored."""
        return all(result.passed for result in self.scenarios)

    def caught(self) -> Mapping[str, Mapping[str, int]]:
        """Return, by scenario, the figures that are not zero."""
        return {
            result.name: {name: count for name, count in result.figures().items() if count}
            for result in self.scenarios
            if not result.verdict.clean
        }

    def to_dict(self) -> Mapping[str, object]:
        """Return the report as it goes into the JSON file."""
        return {
            "seed": self.seed,
            "store": self.store,
            "broker": self.broker,
            "note": self.note or None,
            "plant": self.plant or None,
            "passed": self.passed,
            "skipped": dict(self.skipped),
            "kills": sum(result.kills for result in self.scenarios),
            "naive": None if self.naive is None else self.naive.to_dict(),
            "scenarios": [result.to_dict() for result in self.scenarios],
        }

    def write(self, path: Path) -> None:
        """Write the JSON file."""
        path.write_text(json.dumps(self.to_dict(), indent=2) + "\n")
