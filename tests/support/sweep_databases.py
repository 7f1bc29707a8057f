"""The databases of the fault sweep and the simulation, as test parameters."""

import pytest

from tests.support.servers import mysql_servers, needed, postgresql_servers

DATABASES = [
    "sqlite",
    pytest.param("postgresql", marks=needed(postgresql_servers(), "PostgreSQL")[0].marks),
    pytest.param("mysql", marks=needed(mysql_servers(), "MySQL")[0].marks),
]
