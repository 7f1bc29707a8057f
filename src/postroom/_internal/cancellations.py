"""An internal addition to the store contract: cancellations that belong to a message."""

from collections.abc import Collection, Mapping, Sequence
from typing import Protocol, runtime_checkable

from postroom.abilities.workers import RecordsWorkers, fingerprint

DISCARD_NOTICED_WITHIN = 1.0
"""Seconds after which no worker starts a discarded row that it had already read."""


@runtime_checkable
class KeepsCancellations(RecordsWorkers, Protocol):
    """Optional: without it, a cancellation ends one attempt, and waiting messages have none."""

    async def cancellations(self, consumer: str) -> Mapping[str, str]:
        """Return the actors of the requests to `all_workers`, by the message's fingerprint."""
        ...

    async def clear_cancellations(self, consumer: str, fingerprints: Collection[str]) -> None:
        """Let these messages run again."""
        ...

    async def make_due(self, seq: int) -> None:
        """End the delay of a scheduled or waiting row."""
        ...

    async def existing_seqs(self, seqs: Sequence[int]) -> Collection[int]:
        """Return those whose rows have not been deleted."""
        ...


def all_workers(consumer: str) -> str:
    """Return the name by which `request_cancel` reaches a consumer's present and future workers."""
    return f"postroom:consumer:{fingerprint(consumer)}"  # a long name would not fit the column


def digest_of(fingerprints: Collection[str]) -> str:
    """Return the hash by which a heartbeat confirms the cancellations that its worker has read."""
    return fingerprint(" ".join(sorted(fingerprints)))
