"""Every integration keeps the rule for a handler's scope, on every path."""

import multiprocessing
from concurrent.futures import ProcessPoolExecutor
from contextlib import ExitStack

import pytest

from tests.connections.mysql import on_servers
from tests.integrations.conftest import _places
from tests.integrations.scope import on_django
from tests.integrations.scope.on_sqlalchemy import OnFlask, OnSqlalchemy
from tests.integrations.scope.rule import FEATURE_PATHS, PATHS, Scenario
from tests.support import mysql, postgresql
from tests.support.django_site import SQLITE, on_mysql, on_server
from tests.support.servers import needed, postgresql_servers

PLACES = [_places()[index] for index in (0, 1, 3)]
"""SQLite, and one client each of PostgreSQL and MySQL."""


@pytest.mark.soak_except(("sqlite", "flask"), ("sqlite", "single"), ("sqlite", "scoped", "webhook"))
@pytest.mark.parametrize("path", PATHS)
@pytest.mark.parametrize("kind", ["sessionmaker", "scoped", "async", "async_scoped", "flask"])
@pytest.mark.parametrize("place", PLACES, indirect=True)
async def test_on_sqlalchemy(place, kind, path):
    integration = OnFlask(place) if kind == "flask" else OnSqlalchemy(place, kind)
    try:
        await Scenario(integration, path).check()
    finally:
        await integration.close()


@pytest.mark.soak_except(("flask", "deferred"), ("flask", "hook_call"), ("async", "tick"))
@pytest.mark.parametrize("path", FEATURE_PATHS)
@pytest.mark.parametrize("kind", ["scoped", "async", "flask"])
async def test_features_on_sqlite(simple, kind, path):
    await test_on_sqlalchemy(simple, kind, path)


@pytest.mark.soak
@pytest.mark.parametrize("path", FEATURE_PATHS)
@pytest.mark.parametrize("place", PLACES[1:], indirect=True)
async def test_features_on_servers(place, path):
    await test_on_sqlalchemy(place, "async_scoped", path)


@pytest.mark.parametrize("kind", ["scoped", "flask"])
async def test_in_a_thread_of_asyncio(simple, kind):
    await test_on_sqlalchemy(simple, kind, "to_thread")


@pytest.mark.soak
@pytest.mark.parametrize(
    "server",
    [
        pytest.param(None, id="sqlite"),
        *needed(postgresql_servers()[:1], "PostgreSQL"),
        *on_servers(["mysqlclient"]),
    ],
)
def test_on_django(server, tmp_path):
    with ExitStack() as stack:
        if server is None:
            database = {**SQLITE, "NAME": tmp_path / "shop.db"}
        elif isinstance(server, tuple):
            database = on_mysql(stack.enter_context(mysql.database(server[1].url)))
        else:
            database = on_server(stack.enter_context(postgresql.database(server.url)), pool=True)
        spawn = multiprocessing.get_context("spawn")
        process = stack.enter_context(ProcessPoolExecutor(1, spawn, on_django.start, (database,)))

        paths = (*PATHS, "atomic_task", *FEATURE_PATHS)
        errors = {path: process.submit(on_django.check, path).exception() for path in paths}

    assert {path: repr(error) for path, error in errors.items() if error} == {}
