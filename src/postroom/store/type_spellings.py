"""A filter's type that stands for several, because a task's calls may have its module in theirs."""

from collections.abc import Sequence
from typing import Self


class TypeSpellings(str):  # noqa: SLOT000 - a subclass of str cannot have slots
    """It equals the first type, which is all that a third-party store then matches."""

    spellings: Sequence[str]

    @classmethod
    def of(cls, spellings: Sequence[str]) -> Self:
        """Return a filter for these types."""
        first = cls(spellings[0])
        first.spellings = spellings
        return first


def spellings_of(wanted: str) -> Sequence[str]:
    """Return the types that a filter's type matches."""
    return wanted.spellings if isinstance(wanted, TypeSpellings) else [wanted]


def matches_type(wanted: str | None, message_type: str) -> bool:
    """Return whether a filter's type, or the lack of one, matches."""
    return wanted is None or message_type in spellings_of(wanted)
