"""The checks warn of a renamed consumer before it has a history of its own."""

from contextlib import nullcontext
from datetime import UTC, datetime

import pytest

from postroom import Consumer
from postroom._internal.clock import to_micros
from tests.operations.system import DAY


@pytest.mark.parametrize(
    ("handled", "named", "expected"),
    [
        ([("billing", 0)], ["invoicing"], ["consumer invoicing"]),
        ([("billing", 1), ("invoicing", 0)], [], ["consumer invoicing"]),
        ([("billing", 1)], ["billing", "invoicing"], []),
        ([("billing", 3), ("invoicing", 2), ("billing", 1)], [], []),
        ([("billing", 20), ("invoicing", 10)], [], []),
    ],
)
async def test_a_new_name_after_an_inactive_one_is_a_warning(system, handled, named, expected):
    for name, days in handled:
        at = to_micros(datetime.now(UTC) - days * DAY)
        system.sql("insert into postroom_inbox values (?, ?, 'id', ?)", name, bytes([days]), at)
    consumers = [Consumer(name, begin=nullcontext, store=system.postroom.store) for name in named]

    report = await system.operations.checks(*consumers)

    assert [each.about for each in report.warnings if "renamed" in each.problem] == expected
