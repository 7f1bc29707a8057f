"""A consumer that has no inbox."""

from contextlib import asynccontextmanager
from dataclasses import replace

import pytest

from postroom.consumer.handlers import Handlers
from tests.connections.mysql import on_servers
from tests.consumer.conftest import OrderPlaced, billing_on
from tests.consumer.mysql import mysql_billing
from tests.consumer.postgresql import SERVERS, postgresql_billing

DATABASES = [
    (asynccontextmanager(billing_on), "sqlite3", None),
    *(
        pytest.param(
            (postgresql_billing, kind, *SERVERS[0].values), marks=SERVERS[0].marks, id=kind
        )
        for kind in ("psycopg2", "async asyncpg")
    ),
    *(
        pytest.param((mysql_billing, *setup.values[0]), marks=setup.marks, id=setup.id)
        for setup in on_servers(("pymysql",), ("pymysql",))
    ),
]


@pytest.fixture(params=DATABASES)
async def billing(request, tmp_path):
    opened, kind, server = request.param
    async with opened(kind, server or tmp_path / "billing.db") as billing:
        yield billing


def without_inbox(billing, **options):
    ordinary = billing.consumer(**options)
    consumer = replace(ordinary, handlers=Handlers())
    consumer.on(OrderPlaced, inbox=False)(next(iter(ordinary.handlers)))
    return consumer
