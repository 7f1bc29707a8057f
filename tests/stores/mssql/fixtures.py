"""Build the text that the SQL Server store sends, with pymssql's own quoting."""

import re
from contextlib import contextmanager

from pymssql import _mssql

from postroom.stores.mssql import MssqlStore
from postroom.stores.mssql.connection import batch
from postroom.stores.sql.queries import load_queries
from tests.tsql.checker import Checker
from tests.tsql.parsing import parser

URL = "mssql://ann@host/shop"
SQL = load_queries("postroom.stores.mssql", "postroom_", comments=False)
MYSQL = load_queries("postroom.stores.mysql", "postroom_", comments=False)


def sent(sql, values):
    """Return the batch that the store's own connection sends."""
    return _mssql.substitute_params(*batch(sql, values)).decode()


def parameters(sql):
    return set(re.findall(r"(?<![\w:]):([a-z_]\w*)", sql))


@contextmanager
def schema_checker():
    """Yield a checker that knows the store's tables."""
    with parser() as parse:
        checker = Checker(parse)
        checker.check(MssqlStore(URL).schema())
        yield checker
