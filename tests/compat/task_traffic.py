"""The tasks of `instance.py`. Each writes a row to the table `task_effect`, in its transaction."""

import logging
from datetime import datetime
from uuid import UUID

from postroom import RetryPolicy

FAILING_EVERY = 5
"""The orders whose number is a multiple of this also get a call that fails."""
ERROR = "RuntimeError: declined as planned"
_UNTYPED = (UUID(int=1), b"\xff")
"""An argument that is stored with `$types`."""


class Tasks:
    def __init__(self, name, postroom, begin, execute, *, ticks=True):
        # With `pause`, no call would run if two releases disagreed on the server's identity.
        on_failover = "continue" if postroom.store.name == "sqlite" else "pause"
        self.consumer = postroom.consumer(
            "tasks", begin=begin, broker=None, poll=0.1, on_failover=on_failover
        )

        def record(context, kind, customer, number):
            row = f"'{kind}', '{customer}', {number}, '{name}'"
            insert = f"insert into task_effect (kind, customer, number, handler) values ({row})"  # noqa: S608
            execute(context.connection, insert)

        @postroom.task(key="customer")
        def pack(context, customer: str, number: int):
            record(context, "call", customer, number)

        @postroom.task(retry=RetryPolicy(max_attempts=1))
        def charge(customer: str, number: int):
            raise RuntimeError(f"declined as planned\nfor {customer} and {number}")

        @charge.on_failure
        def cancel(context, error, customer, number):
            assert error == ERROR
            record(context, "hook", customer, number)

        @postroom.task
        def greet(context, customer: str, number: int):
            record(context, "unique", customer, number)

        @postroom.task
        def count_orders(context, untyped):
            assert untyped == _UNTYPED
            ((count,),) = execute(context.connection, "select count(*) from placed")
            record(context, "debounce", "", count)

        def count_stock(context, at: datetime):
            record(context, "tick", "", int(at.timestamp()))

        declare = postroom.periodic("1s", missed="all") if ticks else postroom.task
        declare(count_stock)
        self._pack = pack
        self._charge = charge
        self._greet = greet
        self._count_orders = count_orders

    def defer(self, connection, customer, number):
        self._pack.defer(connection, customer, number)
        if number % FAILING_EVERY == 0:
            self._charge.defer(connection, customer, number)
        # Each instance counts from 0, so it repeats the values of those that started before it.
        # With the delay, some calls are still waiting when their instance stops.
        self._greet.using(unique=number, delay="1s").defer(connection, customer, number)
        debounced = self._count_orders.using(unique="all", unique_for="until_start", delay="1s")
        debounced.defer(connection, _UNTYPED)


def hide_planned_failures():
    """Leave only unexpected lines in the log. The ledger shows any other call that died."""

    def is_unexpected(record):
        line = record.getMessage()
        return ERROR not in line and not line.startswith("event=dead-lettered more=")

    logging.lastResort.addFilter(is_unexpected)
