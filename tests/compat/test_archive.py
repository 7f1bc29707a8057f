"""A release's archive can be replayed, and new files have its names and lines."""

import json
import re

import pytest

from postroom.operations import Operations, Selection
from tests.compat import archive, data
from tests.compat.recordings import (
    LAST_RELEASE,
    assert_compatible,
    differences,
    each_release_with_older_in_soak,
    load,
    plain,
)


@each_release_with_older_in_soak("archive.json")
@pytest.mark.parametrize("outbox", archive.OUTBOXES)
async def test_a_released_archive_is_replayed(release, outbox, tmp_path):
    folder = tmp_path / "archive"
    archive.restore(load(release / "archive.json"), folder)
    expected = archive.messages(outbox)
    async with archive.application(tmp_path, outbox) as app:
        await app.store.migrate()
        everything = Selection(since=data.START - data.HOUR)
        replay = Operations(app).replay_sent(everything, archive=folder, allow_duplicates=True)
        assert (await replay.apply(actor="Zoë")).count == len(expected)
        async with app.broker.subscribe([data.TOPIC], group="billing", prefetch=1):
            relay = app.relay()
            for _ in expected:
                await relay.step()
            await relay.leave()
        published = sorted(app.broker.published, key=lambda message: message.key is None)
    assert_compatible(differences(plain(expected), plain(published)))


def by_name_pattern(files):
    """A name is the time of writing, by which files are ordered, and a random part."""
    lines = {}
    for name, text in files.items():
        pattern = re.sub(r"\d{8}T\d{6}\.\d{6}Z-\w+", "TIME-RANDOM", name)
        lines[pattern] = [json.loads(line) for line in text.splitlines()]
    return lines


async def test_an_archive_is_written_as_released(tmp_path):
    released = by_name_pattern(load(LAST_RELEASE / "archive.json"))
    assert len(released) == len(archive.OUTBOXES)
    assert_compatible(differences(released, by_name_pattern(await archive.record(tmp_path))))
