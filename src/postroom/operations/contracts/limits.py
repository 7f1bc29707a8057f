"""Limits that make a check of an oversized document end quickly."""

from collections.abc import Callable, Iterable
from itertools import chain, islice

MAX_DEPTH = 100
MAX_VALUES = 1_000_000
TOO_DEEP = f"is nested more than {MAX_DEPTH} levels deep"


def check_size[T](root: T, parts: Callable[[T], Iterable[T]]) -> None:
    """Raise ValueError for a tree that is too large or too deep, without visiting the rest."""
    level, left = [root], MAX_VALUES
    for _ in range(MAX_DEPTH):
        level = list(islice(chain.from_iterable(map(parts, level)), left))
        left -= len(level)
        if not left:
            raise ValueError(f"has more than {MAX_VALUES:,} values, counting those of aliases")
        if not level:
            return
    raise ValueError(TOO_DEEP)
