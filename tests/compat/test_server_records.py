"""A release's server records reveal a failover and only that; new ones are stored as before."""

import pytest

from postroom.operations import Operations
from tests.compat import data, databases, server_records
from tests.compat.cases import assert_written_as_released, each_server
from tests.compat.data import START
from tests.compat.recordings import each_release_with_older_in_soak
from tests.compat.server_records import FORMER_SERVER, THIS_SERVER
from tests.observe.monitored import monitored, problems

# SQLite has no server, and so no records.
pytestmark = each_server


async def failover_warning(database):
    status = await Operations(database.application()).status()
    (warning,) = [warning for warning in status.warnings if warning.code == "server_changed"]
    return warning.message


async def paused_routes(database):
    return {pause.route: pause.actor for pause in await database.store.pauses()}


@pytest.mark.soak_cases("mysql")  # the last test checks the form on each database
@each_release_with_older_in_soak("postgresql-servers.sql")
async def test_an_upgrade_on_the_same_server_is_no_failover(release, server):
    handled = []
    async with databases.restored(release, "servers", server, now=START) as database:
        server_records.rename_server(database, THIS_SERVER, server_records.identity(database))

        await data.consume_until(server_records.consumer(database, "ledger", handled, []))
        await server_records.run_until_paused(database, "billing")

        assert handled == [data.message("stored")]
        assert await paused_routes(database) == {"inbox:billing": "on_failover"}
        assert FORMER_SERVER in await failover_warning(database)


@pytest.mark.soak_cases("mysql")  # the last test checks the form on each database
@each_release_with_older_in_soak("postgresql-servers.sql")
async def test_a_change_of_the_released_server_is_noticed(release, server):
    async with databases.restored(release, "servers", server, now=START) as database:
        assert THIS_SERVER in await failover_warning(database)
        async with monitored(database.application()) as endpoint:
            assert "server_changed" in problems(await endpoint.metrics())

        await server_records.run_until_paused(database, "ledger")

        assert (await paused_routes(database))["inbox:ledger"] == "on_failover"


async def test_server_records_are_stored_as_released(server):
    await assert_written_as_released("servers", server, server_records.fill)
