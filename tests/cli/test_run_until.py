"""What `--until-empty` reports when its timeout expires."""

from datetime import timedelta

import pytest

from postroom import events
from postroom.cli.run_until import CommandFailed, EventCounter, RunUntil

LOST = events.StoreLost(relay="r", error="the sequence is too low", delay=timedelta())


@pytest.mark.parametrize(
    ("emitted", "reason"),
    [([LOST], LOST.error), ([LOST, events.StoreBack(relay="r")], "messages are left")],
)
async def test_a_timeout_names_a_lasting_database_error(emitted, reason):
    counter = EventCounter()
    for event in emitted:
        counter(event)

    async def is_empty():
        return False

    with pytest.raises(CommandFailed, match=reason):
        await RunUntil("1ms", until_empty=True).run(lambda stop: stop.wait(), is_empty, counter)
