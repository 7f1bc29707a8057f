"""How often Python looks for garbage."""

import gc
from collections.abc import Iterator

import pytest

from postroom.cli.gc_tuning import raised_gc_threshold


@pytest.fixture(autouse=True)
def _as_it_was() -> Iterator[None]:
    before = gc.get_threshold()
    yield
    gc.set_threshold(*before)


def test_it_looks_seldom_while_a_relay_runs() -> None:
    gc.set_threshold(700, 11, 12)

    with raised_gc_threshold():
        during = gc.get_threshold()

    assert during == (100_000, 11, 12)
    assert gc.get_threshold() == (700, 11, 12)


@pytest.mark.parametrize("first", [0, 200_000])
def test_who_has_set_it_keeps_it(first: int) -> None:
    """0 means never."""
    gc.set_threshold(first, 11, 12)

    with raised_gc_threshold():
        assert gc.get_threshold() == (first, 11, 12)
