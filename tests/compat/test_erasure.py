"""The hashes that a release's erasure leaves still detect duplicates and stale versions."""

from postroom.consumer import Result
from postroom.testing.delivering import deliver
from tests.compat import data, erasure
from tests.compat.recordings import (
    LAST_RELEASE,
    assert_compatible,
    differences,
    each_release_with_older_in_soak,
    load,
    restore_sqlite,
)


@each_release_with_older_in_soak("erasure.sql")
async def test_erased_messages_take_no_effect_again(release, tmp_path):
    assert erasure.KEY not in load(release / "erasure.sql")
    older = data.message("older", key=erasure.KEY, version=1)
    newer = data.message("newer", key=erasure.KEY, version=4)

    async with data.application(restore_sqlite(release / "erasure.sql", tmp_path)) as (app, begin):
        billing = erasure.billing(app, begin)
        results = await deliver(billing, erasure.HANDLED, erasure.DISCARDED, older, newer)

    assert results == [Result.DUPLICATE, Result.DUPLICATE, Result.STALE, Result.DONE]


async def test_an_erasure_leaves_the_released_rows(tmp_path):
    rows = await erasure.fill(tmp_path / "store.db")

    assert_compatible(differences(load(LAST_RELEASE / "erasure.json"), rows))
