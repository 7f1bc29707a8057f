"""Plain connections to any database, for programs that the last release runs too."""

import threading
from contextlib import closing, contextmanager
from functools import partial

import psycopg
import pymysql

from postroom.connections import sqlite3_transactions
from tests.support.mysql import connect_arguments


class ServerTransactions:
    """Begins transactions on one connection for each thread."""

    def __init__(self, connect):
        self.connect, self.connections = connect, {}

    @contextmanager
    def __call__(self):
        if (thread := threading.get_ident()) not in self.connections:
            self.connections[thread] = self.connect()
        connection = self.connections[thread]
        if isinstance(connection, psycopg.Connection):
            with connection.transaction():
                yield connection
            return
        connection.begin()
        try:
            yield connection
        except BaseException:
            connection.rollback()
            raise
        connection.commit()

    def close(self):
        for connection in self.connections.values():
            connection.close()


def transactions(url):
    if url.startswith("sqlite"):
        return sqlite3_transactions(url.removeprefix("sqlite:///"))
    if url.startswith("postgres"):
        return ServerTransactions(partial(psycopg.connect, url))
    return ServerTransactions(partial(pymysql.connect, **connect_arguments(url)))


def execute(connection, sql):
    with closing(connection.cursor()) as cursor:
        cursor.execute(sql)
        return [tuple(row) for row in cursor.fetchall()] if cursor.description is not None else []
