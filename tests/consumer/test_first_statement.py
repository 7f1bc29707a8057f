"""A consumer whose first statement fails blames its setup only if a table or grant is missing."""

import asyncio

import pytest
from psycopg import errors

from postroom.consumer.failures import inbox_error
from postroom.errors import SchemaMismatch
from tests.operations.conftest import system
from tests.support.dead_letters import named

__all__ = ["system"]

TRIGGER = "create trigger refuse before insert on postroom_inbox begin select {}; end"
HINT = "must use the same database"


@pytest.mark.parametrize(
    ("sql", "reason", "has_hint"),
    [
        (TRIGGER.format("raise(abort, 'maintenance')"), "maintenance", False),
        (TRIGGER.format("json('{')"), "malformed JSON", False),
        ("drop table postroom_inbox", "no such table", True),
    ],
)
async def test_the_error_is_that_of_the_database(system, sql, reason, has_hint):
    consumer = await system.postroom.prepare(await named(system, "billing", "shop.db"))
    system.sql(sql)

    with pytest.raises(SchemaMismatch, match=reason) as caught:
        await consumer.run(system.postroom.broker, asyncio.Event())

    assert (HINT in str(caught.value)) == has_hint


@pytest.mark.parametrize(
    ("code", "has_hint"), [("42P01", True), ("42501", True), ("42P05", False), ("P0001", False)]
)
def test_postgresql_errors(code, has_hint):
    assert (HINT in str(inbox_error("billing", errors.lookup(code)("refused")))) == has_hint
