"""Runs `django_site/shop/task_cases.py`: the task backend, and Celery's `delay_on_commit`."""

import pytest

from tests.connections.mysql import on_servers
from tests.support import mysql
from tests.support.django_site import Site, on_mysql, on_server
from tests.support.postgresql import database
from tests.support.servers import needed, postgresql_servers

BACKEND = "postroom.integrations.django.tasks.PostroomBackend"
soak = pytest.mark.soak
pytestmark = pytest.mark.slow


def run_cases(folder, default=None, *options):
    site = Site(
        folder,
        default,
        TASKS={"default": {"BACKEND": BACKEND, "QUEUES": ["default", "mail"]}},
        POSTROOM={"databases": ["default", "other"], "celery": "shop.jobs:celery"},
    )
    site.run_module("shop.task_cases", *options)


@pytest.mark.parametrize("option", ["--exclude-tag", pytest.param("--tag", marks=soak)])
def test_on_sqlite(tmp_path, option):
    run_cases(tmp_path, None, option, "soak")


@soak
@pytest.mark.parametrize("server", needed(postgresql_servers()[:1], "PostgreSQL"))
def test_on_postgresql(tmp_path, server):
    with database(server.url) as url:
        run_cases(tmp_path, on_server(url))


@soak
@pytest.mark.parametrize("case", on_servers(["mysqlclient"]))
def test_on_mysql(tmp_path, case):
    with mysql.database(case[1].url) as url:
        run_cases(tmp_path, on_mysql(url))
