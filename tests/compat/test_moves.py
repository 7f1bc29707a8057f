"""The moves and retirements of a release still count, and an unfinished move can be finished."""

import pytest

from postroom import Context, SyncOutbox
from postroom.consumer import Result
from postroom.errors import ConsumerNotFound, InvalidOperation
from postroom.testing.delivering import deliver
from tests.compat import data, databases, moves
from tests.compat.cases import assert_written_as_released, each_database
from tests.compat.moves import ACTOR, END, HANDLED, MOVED, NEW_CODE, OLD_CODE, Shop
from tests.compat.recordings import each_release_with_older_in_soak
from tests.support.waiting import until

# These records have no column of their own; test_data.py checks the columns on each database.
pytestmark = [each_database, pytest.mark.soak_except("sqlite")]
each_recording = each_release_with_older_in_soak("sqlite-moves.sql")


@pytest.fixture
async def database(release, server):
    async with databases.restored(release, "moves", server, now=END) as restored:
        yield restored


async def paused_routes(database):
    return {pause.route for pause in await database.store.pauses()}


@each_recording
async def test_a_moved_message_keeps_its_idempotency_key_and_a_moved_id_counts(database):
    shop, outbox = Shop(database, NEW_CODE), SyncOutbox(database.store)
    at_orders = Context(consumer="orders", message=MOVED, attempt=1, connection=None, outbox=outbox)

    await shop.work("billing")

    assert await deliver(shop.consumers["billing"], HANDLED) == [Result.DUPLICATE]
    assert shop.effects == [("billing", "moved", at_orders.idempotency_key("charge"))]


@each_recording
async def test_the_code_from_before_a_move_pauses_its_consumer(database):
    shop = Shop(database, OLD_CODE)

    async def is_paused():
        return "inbox:orders" in await paused_routes(database)

    assert not await is_paused()
    async with shop.app.running_consumer(shop.consumers["orders"]):
        await until(is_paused)


@each_recording
async def test_an_interrupted_move_is_finished_and_not_undone(database):
    assert await paused_routes(database) == {"inbox:tickets", "inbox:support"}
    with pytest.raises(InvalidOperation, match="move tickets support"):
        await Shop(database, OLD_CODE).operations.move("support", "tickets").apply(actor=ACTOR)
    shop = Shop(database, NEW_CODE)

    await shop.operations.move("tickets", "support").apply(actor=ACTOR)

    assert await paused_routes(database) == set()
    await shop.work("support")
    assert [effect[:2] for effect in shop.effects] == [("support", "unmoved")]


@each_recording
async def test_the_records_tell_who_has_which_type(database):
    records = {record.name: record for record in await database.store.consumers()}
    now = await database.store.now()

    takers = {
        kind: [name for name, record in records.items() if record.subscribed_to(kind, now)]
        for kind in ("placed", "paid", "signed-up", "asked")
    }

    assert takers == {
        "placed": ["orders"],
        "paid": ["billing"],
        "signed-up": [],
        "asked": ["tickets"],
    }
    assert [name for name, record in records.items() if record.retired_at] == ["mailer"]
    assert {record.location for record in records.values()} == {None}


@each_recording
async def test_a_retired_consumer_is_still_known(database):
    operations = Shop(database, NEW_CODE).operations

    assert (await operations.retire("mailer").apply(actor=ACTOR)).retired
    with pytest.raises(ConsumerNotFound):
        await operations.retire("stranger").apply(actor=ACTOR)


@each_recording
async def test_only_a_takeover_without_a_move_is_reported(database):
    code = {"orders": "placed", "billing": "paid", "warehouse": "counted"}
    shop = Shop(database, code)

    async with data.opened(shop.app.broker):
        report = await shop.operations.checks()

    text = " ".join(finding.sentence() for finding in (*report.findings, *report.warnings))
    assert "move stock warehouse" in text
    assert "move orders billing" not in text


async def test_moves_are_stored_as_released(server):
    await assert_written_as_released("moves", server, moves.fill)
