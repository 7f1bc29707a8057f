"""Shops for the tests of the command line."""

import os
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.cli.shop import CONFIG, CONTINUING, Shop
from tests.support.postgresql import database
from tests.support.rabbitmq import sandbox
from tests.support.servers import Server, needed, postgresql_servers, rabbitmq_servers


@pytest.fixture(params=needed(postgresql_servers()[:1], "PostgreSQL"))
def postgresql(request: pytest.FixtureRequest) -> Iterator[str]:
    """The address of an empty database."""
    server: Server = request.param
    with database(server.url) as url:
        yield url


@pytest.fixture(params=needed(rabbitmq_servers(), "RabbitMQ"))
def rabbitmq(request: pytest.FixtureRequest) -> Iterator[str]:
    """The address of an empty virtual host."""
    server: Server = request.param
    with sandbox(server.url) as made:
        yield made.url


@pytest.fixture
def empty_shop(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Shop:
    """A directory with nothing in it, as the working directory."""
    for name in [name for name in os.environ if name.startswith("POSTROOM_")]:
        monkeypatch.delenv(name)
    monkeypatch.chdir(tmp_path)
    return Shop(tmp_path)


@pytest.fixture
def shop(empty_shop: Shop) -> Shop:
    """A shop that is ready to work."""
    (empty_shop.path / "postroom.toml").write_text(CONFIG + CONTINUING)
    assert empty_shop.cli("init").code == 0
    return empty_shop


@pytest.fixture(autouse=True)
def _without_gevent(monkeypatch):
    """A library of an earlier test may have imported it, which changes the choice of the loop."""
    monkeypatch.delitem(sys.modules, "gevent", raising=False)
