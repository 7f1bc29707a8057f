"""Record events and backlog samples for the timeline."""

import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field


@dataclass(slots=True, kw_only=True)
class Span:
    """An instant or an interval in the timeline of a process, database or server."""

    track: str
    kind: str
    """`alive`, `frozen`, `killed`, `fault`."""
    start: float
    """Seconds since the scenario began."""
    end: float | None = None
    """None for an instant, or for an interval that is still open."""
    text: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class BacklogSample:
    """A sample of the backlog."""

    at: float
    unsent: int
    unhandled: int
    """Orders that still lack an effect in some consumer, including unsent ones."""


@dataclass(slots=True)
class Timeline:
    """The timeline of one scenario."""

    began: float = field(default_factory=time.monotonic)
    spans: list[Span] = field(default_factory=list)
    samples: list[BacklogSample] = field(default_factory=list)
    _open: dict[tuple[str, str], Span] = field(default_factory=dict)

    @property
    def now(self) -> float:
        """Seconds since the scenario began."""
        return time.monotonic() - self.began

    def begin(self, track: str, kind: str, text: str = "") -> None:
        """Open an interval, closing any open one of the same track and kind."""
        self.end(track, kind)
        span = Span(track=track, kind=kind, start=self.now, text=text)
        self.spans.append(span)
        self._open[track, kind] = span

    def end(self, track: str, kind: str) -> None:
        """Close the interval, if one is open."""
        span = self._open.pop((track, kind), None)
        if span is not None:
            span.end = self.now

    @contextmanager
    def fault(self, track: str, text: str, undo: Callable[[], None]) -> Iterator[None]:
        """Show a fault during the block, and undo it afterwards."""
        self.begin(track, "fault", text)
        try:
            yield
        finally:
            undo()
            self.end(track, "fault")

    def instant(self, track: str, kind: str, text: str = "") -> None:
        """Record an instant."""
        self.spans.append(Span(track=track, kind=kind, start=self.now, text=text))

    def sample(self, unsent: int, unhandled: int) -> None:
        """Record a sample of the backlog."""
        self.samples.append(BacklogSample(at=self.now, unsent=unsent, unhandled=unhandled))

    def close(self) -> None:
        """Close all open intervals."""
        for track, kind in list(self._open):
            self.end(track, kind)

    def tracks(self) -> Sequence[str]:
        """Return the tracks, in the order of their first spans."""
        return list(dict.fromkeys(span.track for span in self.spans))
