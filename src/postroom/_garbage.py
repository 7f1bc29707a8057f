"""How often Python looks for garbage that refers to itself."""

import gc
from collections.abc import Iterator
from contextlib import contextmanager

_BATCHES = 10_000
"""New objects between two looks: more than the batches under way consist of."""


@contextmanager
def collected_seldom() -> Iterator[None]:
    """Look seldom while the block runs, unless this process does so already, or never.

    By default Python looks after every 700 new objects (2,000 in newer versions), several times
    for each batch, and finds all of it in use. That was a seventh of a relay's processor time.
    """
    first, *others = before = gc.get_threshold()
    if 0 < first < _BATCHES:
        gc.set_threshold(_BATCHES, *others)
    try:
        yield
    finally:
        gc.set_threshold(*before)
