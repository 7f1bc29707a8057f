"""Run Python's cyclic garbage collector less often."""

import gc
from collections.abc import Iterator
from contextlib import contextmanager

_THRESHOLD = 100_000
"""Allocations between collections: more than the objects of all batches in flight."""


@contextmanager
def raised_gc_threshold() -> Iterator[None]:
    """Raise the collection threshold during the block, unless it is already higher or disabled.

    By default Python collects after every 2,000 allocations, which is several times per batch, and
    frees nothing.
    """
    first, *others = before = gc.get_threshold()
    if 0 < first < _THRESHOLD:
        gc.set_threshold(_THRESHOLD, *others)
    try:
        yield
    finally:
        gc.set_threshold(*before)
