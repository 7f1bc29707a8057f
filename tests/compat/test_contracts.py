"""A consumer is checked against the AsyncAPI document that a release has written."""

import pytest

from tests.compat import contracts
from tests.compat.recordings import each_release_with_older_in_soak

pytestmark = [each_release_with_older_in_soak("asyncapi.json"), pytest.mark.slow]


def rehearse(release, folder, **shop):
    return contracts.run(
        folder, "rehearse", "--against", release / "asyncapi.json", "--strict", **shop
    )


def test_a_consumer_with_the_same_class_passes(release, tmp_path):
    result = rehearse(release, tmp_path)

    assert result.returncode == 0, result.stdout + result.stderr


def test_a_consumer_that_refuses_null_fails(release, tmp_path):
    result = rehearse(release, tmp_path, coupon="str")

    assert result.returncode == 1
    assert "coupon" in result.stdout
