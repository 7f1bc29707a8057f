"""The tasks of `instance.py`. Each writes a row to the table `effect`, in its transaction."""

import logging
from datetime import datetime
from uuid import UUID

from postroom import RetryPolicy

FAILING_EVERY = 5
"""The orders whose number is a multiple of this also get a call that fails."""
ERROR = "RuntimeError: declined as planned"
_UNTYPED = (UUID(int=1), b"\xff")
"""An argument that is stored with `$types`."""


def record(execute, connection, kind, customer, number, handler):
    row = f"'{kind}', '{customer}', {number}, '{handler}'"
    execute(connection, f"insert into effect (kind, customer, number, handler) values ({row})")  # noqa: S608


class Tasks:
    def __init__(self, name, postroom, begin, execute, *, lease):
        # With `pause`, no call would run if two releases disagreed on the server's identity.
        on_failover = "continue" if postroom.store.name == "sqlite" else "pause"
        postroom.consumer(
            "tasks", begin=begin, broker=None, poll=0.1, lease=lease, on_failover=on_failover
        )

        def note(context, kind, customer, number):
            record(execute, context.connection, kind, customer, number, name)

        @postroom.task(key="customer")
        def pack(context, customer: str, number: int):
            note(context, "call", customer, number)

        @postroom.task(retry=RetryPolicy(max_attempts=1))
        def charge(customer: str, number: int):
            raise RuntimeError(f"declined as planned\nfor {customer} and {number}")

        @charge.on_failure
        def cancel(context, error, customer, number):
            assert error == ERROR
            note(context, "hook", customer, number)

        @postroom.task
        def greet(context, customer: str, number: int):
            note(context, "unique", customer, number)

        @postroom.task
        def count_orders(context, untyped):
            assert untyped == _UNTYPED
            ((count,),) = execute(context.connection, "select count(*) from placed")
            note(context, "debounce", "", count)

        @postroom.periodic("1s", missed="all")
        def count_stock(context, at: datetime):
            note(context, "tick", "", int(at.timestamp()))

        self._pack = pack
        self._charge = charge
        self._greet = greet
        self._count_orders = count_orders

    def defer(self, connection, customer, number):
        self._pack.defer(connection, customer, number)
        if number % FAILING_EVERY == 0:
            self._charge.defer(connection, customer, number)
        # The value of the last order is a duplicate, also if another release has claimed it.
        for value in range(max(number - 1, 0), number + 1):
            self._greet.using(unique=value, delay="1s").defer(connection, customer, value)
        debounced = self._count_orders.using(unique="all", unique_for="until_start", delay="1s")
        debounced.defer(connection, _UNTYPED)


def hide_planned_failures():
    """Leave only unexpected lines in the log. The ledger shows any other call that died."""

    def is_unexpected(record):
        line = record.getMessage()
        return ERROR not in line and not line.startswith("event=dead-lettered more=")

    logging.lastResort.addFilter(is_unexpected)
