"""The parts that tests on each kind of database share."""

import pytest

from tests.compat.databases import SQLITE, flavor_of, migrated
from tests.compat.recordings import LAST_RELEASE, assert_compatible, differences, load
from tests.support.servers import mysql_servers, needed, postgresql_servers

CONVERTED = {"pauses"}
"""The subjects of recordings that the migration moves to other tables."""
POSTGRESQL = needed(postgresql_servers(), "PostgreSQL")
MYSQL = needed(mysql_servers(), "MySQL")

each_server = pytest.mark.parametrize("server", [*POSTGRESQL, *MYSQL])
each_database = pytest.mark.parametrize(
    "server", [pytest.param(SQLITE, id="sqlite"), *POSTGRESQL, *MYSQL]
)


async def assert_written_as_released(subject, server, fill):
    """Rows that no migration converts keep the last release's forms."""
    released = load(LAST_RELEASE / f"{flavor_of(server)}-{subject}.json")
    released = {name: rows for name, rows in released.items() if name not in CONVERTED}
    assert released
    assert all(released.values())

    async with migrated(server) as database:
        written = await fill(database)

    assert_compatible(differences(released, written))
