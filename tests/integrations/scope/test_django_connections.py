"""A Django handler's other databases, and the state of its connections."""

import multiprocessing
from concurrent.futures import ProcessPoolExecutor

import pytest

from tests.integrations.scope import django_connections
from tests.support import postgresql
from tests.support.django_site import SQLITE, on_server
from tests.support.servers import needed, postgresql_servers


@pytest.fixture(params=needed(postgresql_servers()[:1], "PostgreSQL"))
def database(request):
    with postgresql.database(request.param.url) as url:
        yield on_server(url)


def in_process(function, *arguments):
    with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as process:
        return process.submit(function, *arguments).result()


def test_a_failed_attempt_rolls_back_the_other_database(database, tmp_path):
    databases = {"default": database, "other": {**SQLITE, "NAME": tmp_path / "other.db"}}

    results, rows, hooks = in_process(django_connections.write_to_both, databases)

    assert results == ["DEAD", "DEAD", "DONE", "DONE"]
    assert rows == [[2, 3, 100, 101, 102, 103], [2, 3]]
    assert hooks == [False, False]


@pytest.mark.soak_except("tenants-True", "pool-False")
@pytest.mark.parametrize("has_transaction", [True, False])
@pytest.mark.parametrize("kind", ["persistent", "pool", "tenants"])
def test_the_next_message_gets_no_state(database, kind, has_transaction):
    database |= {
        "persistent": {"CONN_MAX_AGE": None},
        "pool": {"OPTIONS": {"pool": {"min_size": 1, "max_size": 2}}},
        "tenants": {"CONN_MAX_AGE": None, "ENGINE": "tests.integrations.scope.tenant_backend"},
    }[kind]

    seen = in_process(django_connections.change_session, database, has_transaction)

    assert [state for state, _ in seen] == [("5MB", "public")] * 12
    assert len({session for _, session in seen}) < 6
