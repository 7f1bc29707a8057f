"""The result of a comparison."""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime

from postroom.operations.notices import Notice
from postroom.operations.reconcile.candidates import Candidates, MissingMessage
from postroom.operations.sources import Sources


@dataclass(frozen=True, slots=True, kw_only=True)
class ConsumerBalance:
    """What became of the sent messages at one consumer; each is counted once."""

    consumer: str
    handled: int = 0
    missing: int = 0
    """Neither the consumer nor its broker has them."""
    in_flight: int = 0
    """The broker may still deliver them."""
    stored: int = 0
    """They wait in its inbox."""
    dead: int = 0
    expired: int = 0
    discarded: int = 0
    not_subscribed: int = 0
    unknown: int = 0
    """A warning gives the reason."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Reconciliation:
    """The result of `Operations.reconcile`; pass it to `Operations.repair`.

    Its counts leave out sensitive messages. It warns of the consumers' sensitive classes, but
    cannot know of messages that are marked only by the header.
    """

    sent: int
    """The number of sent messages that were compared."""
    consumers: Sequence[ConsumerBalance]
    warnings: Sequence[Notice]
    incomplete: bool
    """Whether a broker or a consumer's database was unreachable."""
    unchecked: Sequence[str] = ()
    """The consumers for which nothing could be compared, so that their 0 proves nothing."""
    pruned_before: datetime | None = None
    """Where the comparison starts, if a prune has deleted earlier messages of the period."""
    _sources: Sources = field(repr=False, compare=False)
    _candidates: Mapping[str, Candidates] = field(repr=False, compare=False)

    @property
    def missing(self) -> int:
        """The number of missing messages of all consumers."""
        return sum(balance.missing for balance in self.consumers)

    @property
    def listed(self) -> int:
        """How many of them `messages` yields; a backlog can hide which ones the others are."""
        return sum(map(len, self._candidates.values()))

    def messages(self) -> Iterator[MissingMessage]:
        """Yield the missing messages by consumer, in the outbox's order, from a temporary file."""
        for candidates in self._candidates.values():
            for page in candidates.pages():
                yield from page
