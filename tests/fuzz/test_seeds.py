"""Every fuzz target passes on its seeds, without atheris."""

import pytest

from tests.fuzz.run import TARGETS, load


@pytest.mark.parametrize("name", TARGETS)
def test_target_passes_on_its_seeds(name):
    target = load(name)

    assert target.SEEDS
    for seed in [b"", *target.SEEDS]:
        target.check(seed)
