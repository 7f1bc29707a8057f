"""A second thread can interrupt a handler that runs one short SQLite statement after another."""

import subprocess
import sys

import pytest

PROGRAM = """
import faulthandler, sys, threading
from contextlib import suppress
from postroom import Postroom
from postroom.connections import sqlite3_transactions
from postroom.connections.handlers.interrupts import Interruption

faulthandler.dump_traceback_later(60, exit=True)
app = Postroom.from_url("sqlite:///shop.db")
is_raw = sys.argv[1] == "sqlite3"
begin = sqlite3_transactions("shop.db") if is_raw else app.begin

def run(connection, sql):
    (connection.execute if is_raw else connection.connection().exec_driver_sql)(sql).close()

with begin() as connection:
    run(connection, "create table item (n)")
refused = 0
for _ in range(100):
    with begin() as connection:
        run(connection, "select 1")
        interruption = Interruption(connection)
        thread = threading.Thread(target=interruption.cancel_statement)
        thread.start()
        number = 0
        while thread.is_alive():
            number += 1
            with suppress(Exception):
                run(connection, f"select n from item where n = {number}")
        try:
            run(connection, "insert into item values (1)")
        except Exception as error:
            refused += "readonly" in str(error)
        interruption.restore()
print(refused)
"""


@pytest.mark.parametrize("client", ["sqlite3", "sqlalchemy"])
def test_an_interruption_refuses_later_writes_and_does_not_freeze(client, tmp_path):
    result = subprocess.run(
        [sys.executable, "-c", PROGRAM, client],
        cwd=tmp_path,
        capture_output=True,
        text=True,
        check=False,
    )

    assert result.stdout == "100\n", result.stderr
