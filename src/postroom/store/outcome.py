"""The outcomes of an attempt, as recorded in the outbox."""

from dataclasses import dataclass
from datetime import timedelta
from typing import Literal, cast

from postroom._internal.fast_init import draft_of
from postroom.message import Entry, WaitReason

SkipReason = Literal["duplicate", "stale", "ignored", "expired"]
"""Why a delivery ended without an effect."""


@dataclass(frozen=True, slots=True)
class Sent:
    """The broker confirmed it."""


@dataclass(frozen=True, slots=True)
class Retry:
    """A temporary refusal: count an attempt, and retry after `delay`."""

    delay: timedelta
    error: str
    blocks: bool = True
    """False if it waits for an earlier message, so the others of its key must continue."""
    attempted: bool = True
    """False if the message is not at fault, as with an unknown type; no attempt is counted."""
    wait_reason: WaitReason | None = None
    wait_detail: str | None = None
    """These two become those of the `Entry`."""


@dataclass(frozen=True, slots=True)
class Dead:
    """A permanent failure. With `blocks`, the later messages of its key are held (`park`)."""

    error: str
    blocks: bool
    attempted: bool = True
    """False if it was never published, as when it expired; no attempt is counted."""
    wait_reason: WaitReason | None = None
    wait_detail: str | None = None
    """These two become those of the `Entry`."""


Outcome = Sent | Retry | Dead
"""The outcomes that are recorded. An outage has none: the row stays ready."""


@dataclass(frozen=True, slots=True)
class Settled:
    """One entry of a batch, and its outcome."""

    entry: Entry
    outcome: Outcome


def sent(entry: Entry) -> Settled:
    """Return the entry with the outcome `Sent`."""
    settled = _draft()
    settled.entry = entry
    settled.outcome = _SENT
    settled.__class__ = Settled
    return cast("Settled", settled)


_draft = draft_of(Settled)
_SENT = Sent()
