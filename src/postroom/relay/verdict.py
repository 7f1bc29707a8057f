"""Map publish results to message outcomes and route pauses."""

from collections.abc import Iterable, Sequence

from postroom import events
from postroom.errors import (
    BrokerError,
    NotAttempted,
    OutcomeUnknown,
    RefusedForGood,
    RefusedForNow,
)
from postroom.message import Entry
from postroom.observers import Observers
from postroom.outcome import Dead, Retry, Sent, Settled, sent
from postroom.relay.flight import Answered
from postroom.relay.outage import Outage
from postroom.relay.suspects import Suspects
from postroom.route import Route


class Judge:
    """Attributes a failure to the message or to the broker, and applies the route's policy."""

    def __init__(
        self, route: Route, suspects: Suspects, outage: Outage, observers: Observers
    ) -> None:
        """Record suspects in `suspects` and broker outages in `outage`."""
        self._route = route
        self._suspects = suspects
        self._outage = outage
        self._observers = observers

    def judge(self, answers: Iterable[Answered]) -> list[Settled]:
        """Map results to outcomes; rows that failed through no fault of their own stay ready."""
        settled = []
        trouble: BrokerError | None = None
        at_once = True
        for entry, error in answers:
            match error:
                case None:
                    settled.append(sent(entry))
                case Retry() | Dead():
                    settled.append(Settled(entry=entry, outcome=error))
                case RefusedForNow():
                    settled.append(self.refused(entry, error.reason))
                case RefusedForGood():
                    dead = Dead(error=error.reason, blocks=self._route.on_dead == "park")
                    settled.append(Settled(entry=entry, outcome=dead))
                case NotAttempted():
                    pass
                case OutcomeUnknown():
                    trouble = error
                    at_once = at_once and not error.timed_out
                    self._suspect(entry, error)
                case _:
                    trouble = error
                    at_once = False
        self._suspects.clear_all(one.entry.seq for one in settled)
        if any(isinstance(one.outcome, Sent) for one in settled):
            self._outage.confirmed()
            self._suspects.confirmed()
        if trouble is not None and not self._outage.active:
            # If it is active, another round has already reported the same outage.
            self.pause(trouble, at_once=at_once)
        return settled

    def alone(
        self, entry: Entry, answers: Sequence[Answered], after: BrokerError | None
    ) -> list[Settled]:
        """Map the result of a suspect published alone; `after` is the next probe's error."""
        match answers:
            case [(_, OutcomeUnknown() as error)]:
                if not self._suspects.convict(entry.seq, error, held=after is None):
                    self.pause(after or error, at_once=not error.timed_out)
                    return []
                self._suspects.clear(entry.seq)
                return [self.refused(entry, error.error_reply or error.reason)]
            case _:
                return self.judge(answers)

    def refused(self, entry: Entry, error: str) -> Settled:
        """Apply the retry policy to a message that the broker refused temporarily."""
        outcome = self._route.retry.decide(
            entry.attempts + 1, error, blocks=self._route.on_dead == "park"
        )
        return Settled(entry=entry, outcome=outcome)

    def pause(self, error: BrokerError, *, at_once: bool) -> None:
        """Pause the route with backoff."""
        delay = self._outage.fail(at_once=at_once)
        self._observers.emit(events.Paused(route=self._route.name, error=error.reason, delay=delay))

    def _suspect(self, entry: Entry, error: OutcomeUnknown) -> None:
        if self._suspects.note(entry.seq):
            self._observers.emit(events.Suspected(entry=entry, error=error.reason))
