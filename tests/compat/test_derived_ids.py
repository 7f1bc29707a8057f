"""A handler that runs again after an upgrade puts the ids that it put before."""

from tests.compat import derived_ids
from tests.compat.recordings import assert_compatible, differences, each_release, load


@each_release("derived-ids.json")
async def test_ids_are_derived_as_released(release):
    assert_compatible(differences(load(release / "derived-ids.json"), await derived_ids.record()))
