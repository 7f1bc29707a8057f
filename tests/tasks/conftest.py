"""An empty database of each kind."""

from contextlib import nullcontext

import pytest

from tests.support import mysql, postgresql
from tests.support.servers import mysql_servers, needed, postgresql_servers

DATABASES = [
    pytest.param(None, id="sqlite"),
    *needed(postgresql_servers(), "PostgreSQL"),
    *needed(mysql_servers(), "MySQL"),
]


@pytest.fixture(params=DATABASES)
def store_url(request, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    server = request.param
    if server is None:
        database = nullcontext(f"sqlite:///{tmp_path}/shop.db")
    else:
        database = (postgresql if server.url.startswith("postgres") else mysql).database(server.url)
    with database as url:
        yield url


def engine_url(store_url):
    scheme, _, rest = store_url.partition(":")
    client = {"sqlite": "sqlite", "postgresql": "postgresql+psycopg"}.get(scheme, "mysql+pymysql")
    return f"{client}:{rest}"
