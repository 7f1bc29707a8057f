"""A harness keeps its connection between tests only as long as the application's pool does."""

from urllib.parse import urlsplit
from uuid import uuid4

import psycopg
import pytest
from sqlalchemy import NullPool, text

from postroom import Postroom
from postroom.app.wiring import resources_of
from postroom.errors import SettingsError
from postroom.testing.harness import Harness
from tests.integrations.conftest import OrderPlaced
from tests.support.servers import needed, postgresql_servers


@pytest.fixture(params=needed(postgresql_servers()[:1], "PostgreSQL"))
def database(request):
    """The URL of a new database, and a function that runs a command with its name."""
    name = f"harness_{uuid4().hex}"
    with psycopg.connect(request.param.url, autocommit=True) as admin:
        admin.execute(f"create database {name}")
        url = urlsplit(request.param.url)._replace(path=f"/{name}").geturl()
        yield url, lambda sql: admin.execute(sql.format(name))
        admin.execute(f"drop database if exists {name} with (force)")


def engine_of(app):
    return resources_of(app).database.engine


def application(url, **options):
    app = Postroom.from_url(url, broker="memory:", **options)
    app.consumer("billing").on(OrderPlaced)(lambda _: None)
    return app


def run_test(app):
    with Harness(app) as outbox:
        with app.begin() as session:
            app.put(session, OrderPlaced("1"))
        assert outbox.drain() == 1


def test_tests_share_one_connection_and_leave_only_their_inbox_rows(database):
    url, admin = database
    app, sessions = application(url), []

    with Harness(app):
        for _ in range(3):
            run_test(app)
            pids = admin("select pid from pg_stat_activity where datname = '{}' and usename > ''")
            sessions.append(set(pids))
        with app.begin() as session:
            tables = ("outbox", "audit", "inbox")
            counts = [session.scalar(text(f"select count(*) from postroom_{t}")) for t in tables]  # noqa: S608
    engine_of(app).dispose()

    assert (len(set.intersection(*sessions)), counts) == (2, [0, 0, 3]), "one is the pool's"


@pytest.mark.parametrize("options", [{}, {"poolclass": NullPool}])
def test_the_database_can_be_dropped_once_the_engine_has_no_connection(database, options):
    url, admin = database
    app = application(url, engine_options=options)

    with Harness(app):
        run_test(app)
        if not options:
            engine_of(app).dispose()
        admin("drop database {}")
        admin("create database {}")
        run_test(app)
    engine_of(app).dispose()


def test_a_connection_that_the_server_has_ended_is_replaced(database):
    url, admin = database
    app = application(url)

    with Harness(app):
        run_test(app)
        admin("drop database {} with (force)")
        admin("create database {}")
        run_test(app)
    engine_of(app).dispose()


def test_a_wrong_begin_is_refused_in_every_test(tmp_path):
    app = Postroom.from_url(f"sqlite:///{tmp_path}/shop.db", broker="memory:")
    app.consumer("billing", begin=engine_of(app).connect).on(OrderPlaced)(lambda _: None)

    with Harness(app):
        for _ in range(2):
            with pytest.raises((SettingsError, AssertionError), match=r"begin|transaction"):
                run_test(app)
