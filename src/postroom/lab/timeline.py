"""Record events and backlog samples for the timeline."""

import time
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field


@dataclass(slots=True, kw_only=True)
class Mark:
    """An instant or an interval in the timeline of a process, database or server."""

    lane: str
    kind: str
    """`alive`, `frozen`, `killed`, `fault`."""
    start: float
    """Seconds since the scenario began."""
    end: float | None = None
    """None for an instant, or for an interval that is still open."""
    text: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Level:
    """A sample of the backlog."""

    at: float
    unsent: int
    undone: int
    """Orders that still lack an effect in some consumer, including unsent ones."""


@dataclass(slots=True)
class Marks:
    """The timeline of one scenario."""

    began: float = field(default_factory=time.monotonic)
    marks: list[Mark] = field(default_factory=list)
    levels: list[Level] = field(default_factory=list)
    _open: dict[tuple[str, str], Mark] = field(default_factory=dict)

    @property
    def now(self) -> float:
        """Seconds since the scenario began."""
        return time.monotonic() - self.began

    def begin(self, lane: str, kind: str, text: str = "") -> None:
        """Open an interval, closing any open one of the same lane and kind."""
        self.end(lane, kind)
        mark = Mark(lane=lane, kind=kind, start=self.now, text=text)
        self.marks.append(mark)
        self._open[lane, kind] = mark

    def end(self, lane: str, kind: str) -> None:
        """Close the interval, if one is open."""
        mark = self._open.pop((lane, kind), None)
        if mark is not None:
            mark.end = self.now

    def point(self, lane: str, kind: str, text: str = "") -> None:
        """Record an instant."""
        self.marks.append(Mark(lane=lane, kind=kind, start=self.now, text=text))

    def level(self, unsent: int, undone: int) -> None:
        """Record a sample of the backlog."""
        self.levels.append(Level(at=self.now, unsent=unsent, undone=undone))

    def close(self) -> None:
        """Close all open intervals."""
        for lane, kind in list(self._open):
            self.end(lane, kind)

    def lanes(self) -> Sequence[str]:
        """Return the lanes, in the order of their first marks."""
        return list(dict.fromkeys(mark.lane for mark in self.marks))

    def summary(self) -> Mapping[str, int]:
        """Count the marks by kind."""
        kinds = [mark.kind for mark in self.marks]
        return {kind: kinds.count(kind) for kind in dict.fromkeys(kinds)}
