"""The parts that tests on each kind of database share."""

import pytest

from tests.compat.databases import SQLITE, flavor_of, migrated
from tests.compat.recordings import LAST_RELEASE, assert_compatible, differences, load
from tests.support.servers import mysql_servers, needed, postgresql_servers

CONVERTED = {"pauses", "history"}
"""The parts of recordings that the migration moves to other tables."""
POSTGRESQL = needed(postgresql_servers(), "PostgreSQL")
MYSQL = needed(mysql_servers(), "MySQL")

each_server = pytest.mark.parametrize("server", [*POSTGRESQL, *MYSQL])
each_database = pytest.mark.parametrize(
    "server", [pytest.param(SQLITE, id="sqlite"), *POSTGRESQL, *MYSQL]
)


def without(parts, recording):
    if isinstance(recording, list):
        return [without(parts, item) for item in recording]
    if isinstance(recording, dict):
        return {key: without(parts, part) for key, part in recording.items() if key not in parts}
    return recording


async def assert_written_as_released(subject, server, fill, *, converted=()):
    """Rows that no migration converts keep the last release's forms."""
    released = load(LAST_RELEASE / f"{flavor_of(server)}-{subject}.json")
    released = without({*CONVERTED, *converted}, released)
    assert released
    assert all(released.values())

    async with migrated(server) as database:
        written = await fill(database)

    assert_compatible(differences(released, written))
