"""`drain` in Django's `TestCase`."""

import pytest

from tests.support.django_site import Site, on_server
from tests.support.postgresql import database
from tests.support.servers import needed, postgresql_servers


@pytest.mark.slow
def test_on_sqlite(tmp_path):
    Site(tmp_path).run_module("shop.drain_cases")


@pytest.mark.soak
@pytest.mark.parametrize("server", needed(postgresql_servers()[:1], "PostgreSQL"))
def test_on_postgresql(tmp_path, server):
    with database(server.url) as url:
        Site(tmp_path, on_server(url)).run_module("shop.drain_cases")
