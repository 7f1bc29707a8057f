"""Where a key goes on from, when a person has its messages handled again."""

import pytest

from postroom.stores.actions import set_back

LOWEST = -(2**63)


@pytest.mark.parametrize("gapless", [True, False])
def test_no_version_is_lower_than_a_database_can_hold(gapless: bool) -> None:
    assert set_back(LOWEST + 1, {LOWEST, LOWEST + 1}, gapless=gapless) == LOWEST
