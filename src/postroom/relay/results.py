"""Map publish results to message outcomes and route pauses, and count them."""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from datetime import timedelta

from postroom import events
from postroom._internal.redact import without_credentials
from postroom._internal.store_clock import StoreClock
from postroom.broker import APPLY
from postroom.errors import (
    BrokerError,
    NotAttempted,
    OutcomeUnknown,
    RefusedForGood,
    RefusedForNow,
)
from postroom.events.observers import Observers
from postroom.message import Entry, Message
from postroom.policies.route import Route
from postroom.relay.outages import Outage
from postroom.relay.publisher import EntryResult
from postroom.store.outcome import Dead, Retry, Sent, Settled, sent

_MAX_POSTPONEMENT = timedelta(minutes=5)


@dataclass(frozen=True, slots=True, kw_only=True)
class Step:
    """The message counts of one or more rounds."""

    read: int = 0
    sent: int = 0
    refused: int = 0
    """Refused by the broker, temporarily or permanently."""
    held: int = 0
    ready: int = 0
    """Made ready by a sweep."""

    @property
    def idle(self) -> bool:
        """Whether the round found nothing to do."""
        return not (self.read or self.ready)

    def __add__(self, other: Step) -> Step:
        """Return the sum of the counts."""
        return Step(
            read=self.read + other.read,
            sent=self.sent + other.sent,
            refused=self.refused + other.refused,
            held=self.held + other.held,
            ready=self.ready + other.ready,
        )


def counted(settled: Iterable[Settled]) -> Step:
    """Count how many of these messages the broker confirmed and how many it refused."""
    sent = refused = 0
    for row in settled:
        outcome = row.outcome
        if isinstance(outcome, Sent):
            sent += 1
        elif isinstance(outcome, Retry) or outcome.attempted:
            refused += 1
    return Step(sent=sent, refused=refused)


_MAX_FAILURES = 2
_MAX_FAILURES_IF_FLAPPING = 5


@dataclass(slots=True)
class _Record:
    unknown: int = 0
    failures: int = 0
    tried: int = 0


class SuspectTracker:
    """Tracks messages that may be breaking the broker connection, by seq and in memory only.

    When a connection is lost after a send, it is unknown which message in flight caused it, if any.
    After `suspect_after` consecutive unknown outcomes, a message is published alone. It counts as
    temporarily refused only if the broker closed the connection with an error reply to it, or if
    the connection was repeatedly lost with it alone in flight while the probes before and after
    succeeded.

    Two such losses count as an attempt, or five if the broker may be flapping. So a lone message on
    a flapping broker can lose an attempt. A new owner of the lane must identify its suspects again.
    """

    def __init__(self, after: int) -> None:
        """Treat a message as a suspect after `after` consecutive unknown outcomes."""
        self._after = after
        self._records: dict[int, _Record] = {}
        self._failed_alone: set[int] = set()
        self._turn = 0

    @property
    def alone(self) -> frozenset[int]:
        """The seqs of the messages that must be published alone."""
        return frozenset(
            seq for seq, record in self._records.items() if record.unknown >= self._after
        )

    def __len__(self) -> int:
        """Return the number of tracked messages."""
        return len(self._records)

    def remember(self, entries: Iterable[Entry]) -> bool:
        """Return whether the last publish of any of these entries had an unknown outcome."""
        return bool(self._records) and any(entry.seq in self._records for entry in entries)

    def turn(self, seq: int) -> int:
        """Return a sort key that puts the least recently tried suspect first.

        The seq may be unknown: `forget` can be called while a round is in flight.
        """
        record = self._records.get(seq)
        return 0 if record is None else record.tried

    def note(self, seq: int) -> bool:
        """Record an unknown outcome; return True if this makes the message a suspect."""
        record = self._records.setdefault(seq, _Record())
        record.unknown += 1
        return record.unknown == self._after

    def counts_as_refused(self, seq: int, error: OutcomeUnknown, *, probes_passed: bool) -> bool:
        """Return whether a suspect that was published alone and not confirmed counts as refused.

        `probes_passed` refers to the probes before and after. A timeout never counts against a
        message. If another suspect also failed alone and nothing was confirmed since, the broker is
        probably flapping, so more failures are required.
        """
        record = self._records.setdefault(seq, _Record())  # `forget` may have removed it
        self._turn += 1
        record.tried = self._turn
        if error.error_reply is not None:
            return True
        if error.timed_out or not probes_passed:
            return False
        self._failed_alone.add(seq)
        record.failures += 1
        alone = self._failed_alone == {seq}
        return record.failures >= (_MAX_FAILURES if alone else _MAX_FAILURES_IF_FLAPPING)

    def evidence_of_flapping(self, entry: Entry) -> int:
        """Count the suspects that failed alone, plus this suspect's losses and attempts."""
        return len(self._failed_alone) + self._records[entry.seq].failures + entry.attempts

    def clear(self, seq: int) -> None:
        """Stop tracking a message that is confirmed, refused or dead."""
        self._records.pop(seq, None)
        self._failed_alone.discard(seq)

    def clear_all(self, seqs: Iterable[int]) -> None:
        """Stop tracking these messages; `seqs` is not iterated if nothing is tracked."""
        if self._records:
            for seq in seqs:
                self.clear(seq)

    def confirmed(self) -> None:
        """Record a confirm, after which earlier failures no longer indicate a flapping broker."""
        self._failed_alone.clear()

    def forget(self) -> None:
        """Drop all records, because the lanes may have a new owner."""
        self._records.clear()
        self._failed_alone.clear()


class ResultClassifier:
    """Attributes a failure to the message or to the broker, and applies the route's policy."""

    def __init__(
        self,
        route: Route,
        suspects: SuspectTracker,
        outage: Outage,
        observers: Observers,
        clock: StoreClock,
    ) -> None:
        """Record suspects in `suspects` and broker outages in `outage`."""
        self._route = route
        self._suspects = suspects
        self._outage = outage
        self._observers = observers
        self._clock = clock

    def classify(self, answers: Iterable[EntryResult]) -> list[Settled]:
        """Map results to outcomes; rows that failed through no fault of their own stay ready."""
        settled = []
        failure: BrokerError | None = None
        immediately = True
        for entry, error in answers:
            match error:
                case None:
                    settled.append(sent(entry))
                case Retry() | Dead():
                    settled.append(Settled(entry=entry, outcome=error))
                case RefusedForNow():
                    settled.append(self._refused_for_now(entry, error))
                case RefusedForGood():
                    dead = Dead(
                        error=without_credentials(error.reason),
                        blocks=self._route.on_dead == "park",
                    )
                    settled.append(Settled(entry=entry, outcome=dead))
                case NotAttempted():
                    pass
                case OutcomeUnknown():
                    failure = error
                    immediately = immediately and not error.timed_out
                    self._suspect(entry, error)
                case _:
                    failure = error
                    immediately = False
        self._suspects.clear_all(row.entry.seq for row in settled)
        if any(isinstance(row.outcome, Sent) for row in settled):
            self._outage.confirmed()
            self._suspects.confirmed()
        if failure is not None and not self._outage.active:
            # If it is active, another round has already reported the same outage.
            self.pause(failure, immediately=immediately)
        return settled

    def classify_alone(
        self, entry: Entry, answers: Sequence[EntryResult], after: BrokerError | None
    ) -> list[Settled]:
        """Map the result of a suspect published alone; `after` is the next probe's error."""
        match answers:
            case [(_, OutcomeUnknown() as error)]:
                if not self._suspects.counts_as_refused(
                    entry.seq, error, probes_passed=after is None
                ):
                    if after is None and not error.timed_out:
                        # Otherwise a few bad messages keep the whole route at the longest backoff,
                        # and its lanes move to a relay that must identify them again.
                        self._outage.limit(self._suspects.evidence_of_flapping(entry) - 1)
                    self.pause(after or error, immediately=not error.timed_out)
                    return []
                self._suspects.clear(entry.seq)
                return [self.refused(entry, error.error_reply or error.reason)]
            case _:
                return self.classify(answers)

    def refused(self, entry: Entry, error: str) -> Settled:
        """Apply the retry policy to a message that the broker refused temporarily."""
        outcome = self._route.retry.decide(
            entry.attempts + 1, without_credentials(error), blocks=self._route.on_dead == "park"
        )
        return Settled(entry=entry, outcome=outcome)

    def pause(self, error: BrokerError, *, immediately: bool) -> None:
        """Pause the route with backoff."""
        delay = self._outage.fail(immediately=immediately)
        self._observers.emit(events.Paused(route=self._route.name, error=error.reason, delay=delay))

    def _refused_for_now(self, entry: Entry, error: RefusedForNow) -> Settled:
        if error.no_subscribers:
            return self._postponed(entry, _without_subscriber(entry.message, error.reason))
        return (self.refused if error.count_attempt else self._postponed)(entry, error.reason)

    def _postponed(self, entry: Entry, error: str) -> Settled:
        """Retry without an attempt. The delay grows with age, or a backlog would fill rounds."""
        backoff = self._route.retry.backoff
        now = self._clock.now()
        age = now - (entry.created_at or now)
        delay = min(max(age, backoff.initial), backoff.maximum, _MAX_POSTPONEMENT)
        retry = Retry(delay=delay, error=without_credentials(error), attempted=False)
        return Settled(entry=entry, outcome=retry)

    def _suspect(self, entry: Entry, error: OutcomeUnknown) -> None:
        if self._suspects.note(entry.seq):
            self._observers.emit(events.Suspected(entry=entry, error=error.reason))


def _without_subscriber(message: Message, reason: str) -> str:
    """Put the least harmful step first: creating topology can hide a loss or a wrong URL."""
    cause = reason.removesuffix(APPLY).rstrip(";: ")
    create = f"; {APPLY}" if reason.endswith(APPLY) else ""
    return (
        f"{cause}. If this type was delivered before, create nothing yet: a queue was deleted, or "
        "the relay's broker URL is not the workers'; see "
        "docs/guides/runbook.md#postroomnosubscription. "
        f"If {message.type} is new, check its handler with `postroom rehearse` and deploy it; it "
        f"must take the topic {message.topic}, which these messages keep{create}. To drop such "
        "messages, give the type a route of its own with allow_no_subscribers"
    )
