"""The possible outcomes of one attempt at a message."""

from dataclasses import dataclass

from postroom.consumer.applying import Applied


@dataclass(frozen=True, slots=True)
class Failed:
    """The handler raised or could not be called; the transaction was rolled back."""

    error: BaseException


@dataclass(frozen=True, slots=True)
class Away:
    """The consumer's database, or another dependency, is unavailable."""

    reason: str


Tried = Applied | Failed | Away
