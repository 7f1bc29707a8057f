"""Runs the cases of `django_site/shop/admin_cases.py`, with ATOMIC_REQUESTS on each database."""

import pytest

from tests.connections.mysql import on_servers
from tests.support import mysql, rabbitmq
from tests.support.django_site import Site, on_mysql, on_server
from tests.support.postgresql import database
from tests.support.servers import needed, postgresql_servers, rabbitmq_servers

soak = pytest.mark.soak
pytestmark = pytest.mark.slow
# On a busy machine, one process with all cases can exceed its timeout.
in_two_parts = pytest.mark.parametrize("option", ["--exclude-tag", "--tag"])


def run_cases(folder, default=None, *options, **settings):
    site = Site(folder, default, admin=True, **settings)
    site.settings["DATABASES"]["other"]["ATOMIC_REQUESTS"] = True
    site.settings["POSTROOM"] = {"databases": ["default", "other"], "broker": "memory:"}
    site.run_module("shop.admin_cases", *options)


@pytest.mark.parametrize("option", ["--exclude-tag", pytest.param("--tag", marks=soak)])
def test_on_sqlite(tmp_path, option):
    run_cases(tmp_path, None, option, "soak")


@soak
@pytest.mark.parametrize("server", needed(postgresql_servers(), "PostgreSQL"))
@in_two_parts
def test_on_postgresql(tmp_path, server, option):
    with database(server.url) as url:
        run_cases(tmp_path, on_server(url), option, "soak")


@soak
@pytest.mark.parametrize("case", on_servers(["mysqlclient"]))
@in_two_parts
def test_on_mysql(tmp_path, case, option):
    with mysql.database(case[1].url) as url:
        run_cases(tmp_path, on_mysql(url), option, "soak")


@soak
@pytest.mark.parametrize("server", needed(rabbitmq_servers(), "RabbitMQ"))
def test_on_rabbitmq(tmp_path, server):
    with rabbitmq.sandbox(server.url) as sandbox:
        run_cases(tmp_path, None, "-k", "rabbitmq", RABBITMQ=sandbox.url)
