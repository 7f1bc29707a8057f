"""Recovery commands follow a key's original order, or warn that they cannot."""

import gzip
import re
import sqlite3
from contextlib import closing
from datetime import timedelta

import pytest

from postroom.errors import InvalidOperation
from postroom.operations import Selection
from postroom.operations.history import POSITIONS_KEPT
from postroom.operations.positions import OriginalOrder
from tests.operations.system import ACTOR, recent
from tests.support.reconciling import shop

__all__ = ["shop"]
IDS = ["a1", "a2", "a3"]
COMMANDS = ["repair", "replay", "archive"]


def sql(shop, script):
    with closing(sqlite3.connect(shop.path / "shop.db")) as connection:
        connection.executescript(script)


def set_put_times(shop, step):
    first = "(select min(created_at) from postroom_outbox)"
    sql(shop, f"update postroom_outbox set created_at = {first} - 9 + seq * {step}")  # noqa: S608


async def publish_and_purge(shop, count):
    await shop.send()
    async with shop.app.broker.subscribe(["order"], group="billing", prefetch=1) as deliveries:
        for _ in range(count):
            await (await anext(deliveries)).ack()


async def replay_first(shop):
    await shop.operations.replay_sent(recent(), limit=1).apply(actor=ACTOR)
    await publish_and_purge(shop, 1)


async def archive(shop, *, with_positions=True):
    folder = shop.path / "archive"
    sql(shop, "delete from postroom_loss_check")  # as if the consumer were another service's
    await shop.operations.prune(sent_older_than=timedelta(0), archive=folder).apply(actor=ACTOR)
    for path in () if with_positions else folder.iterdir():
        lines = re.sub(rb'"position":\d+,', b"", gzip.decompress(path.read_bytes()))
        path.write_bytes(gzip.compress(lines))
    return folder


async def recover(shop, command, **filters):
    """Return the effects, and whether the command warned about their order."""
    if command == "repair":
        change = shop.operations.repair(await shop.report(**filters))
    else:
        folder = None
        if "archive" in command:
            folder = await archive(shop, with_positions=command == "archive")
        billing = shop.consumers[:1]
        change = shop.operations.replay_sent(recent(**filters), archive=folder, consumers=billing)
    result = await change.apply(actor=ACTOR)
    await shop.send()
    await shop.consume()
    return shop.effects["billing"], any(
        notice.code == "out_of_order" and "mail" not in notice.message for notice in result.warnings
    )


@pytest.mark.parametrize("command", COMMANDS)
@pytest.mark.parametrize("step", [0, pytest.param(-1, marks=pytest.mark.soak)])
async def test_an_earlier_replay_does_not_change_the_order(shop, command, step):
    await shop.lose(*IDS)
    set_put_times(shop, step)
    await replay_first(shop)

    assert await recover(shop, command) == (IDS, False)


@pytest.mark.soak_cases("replay")
@pytest.mark.parametrize("command", ["repair", "replay", "old_archive"])
@pytest.mark.parametrize(("step", "effects"), [(1, IDS), (0, ["a2", "a3", "a1"])])
async def test_an_unrecorded_order_is_estimated_with_a_warning(shop, command, step, effects):
    await shop.lose(*IDS)
    set_put_times(shop, step)
    await replay_first(shop)
    # As releases up to 0.3.0 left a replay.
    sql(shop, "delete from postroom_position")
    unmarked = f"json_remove(detail, '$.{POSITIONS_KEPT}')"
    sql(shop, f"update postroom_audit set detail = {unmarked} where action = 'replay'")  # noqa: S608

    assert await recover(shop, command) == (effects, True)


async def test_an_old_archive_without_replays_keeps_the_order_of_its_lines(shop):
    await shop.lose(*IDS)
    set_put_times(shop, -1)

    assert await recover(shop, "old_archive") == (IDS, False)


async def test_a_restored_message_keeps_its_position(shop):
    await shop.lose("a1")
    folder = await archive(shop)
    await shop.lose("a2", "a3")
    await shop.operations.replay_sent(recent(), archive=folder).apply(actor=ACTOR)
    await publish_and_purge(shop, 1)

    assert await recover(shop, "repair") == (IDS, False)


async def test_positions_from_before_a_database_restore_are_not_trusted(shop):
    await shop.lose("a1", "a2")
    await archive(shop)
    sql(shop, "update sqlite_sequence set seq = 0 where name = 'postroom_outbox'")
    await shop.lose("a3")

    assert await recover(shop, "archive") == (IDS, True)


@pytest.mark.parametrize("command", COMMANDS)
async def test_a_handled_later_message_gets_a_warning(shop, command):
    await shop.lose("a1")
    await shop.send("a2")
    await shop.consume()
    await replay_first(shop)

    assert await recover(shop, command, ids=["a1"]) == (["a2", "a1"], True)


async def test_a_queued_later_message_gets_a_warning(shop):
    await shop.lose("a1")
    await shop.send("a2")

    assert await recover(shop, "replay") == (["a2", "a1"], True)


async def test_a_replayed_duplicate_overtakes_nothing(shop):
    await shop.send("a1")
    await shop.consume()
    await shop.lose("a2", "a3")
    await replay_first(shop)

    assert await recover(shop, "repair") == (IDS, False)


async def test_a_repair_warns_if_it_would_overtake_an_unsent_replay(shop):
    await shop.lose(*IDS)
    await shop.operations.replay_sent(Selection(ids=["a1"])).apply(actor=ACTOR)

    _, has_warned = await recover(shop, "repair")

    assert has_warned


async def test_a_limit_that_leaves_out_an_earlier_message_gets_a_warning(shop, monkeypatch):
    monkeypatch.setattr("postroom.operations.positions._SCAN", 2)
    await shop.lose("a1", "a2", *"bcdefg")
    await replay_first(shop)

    result = await shop.operations.replay_sent(recent(), limit=7).preview()

    assert (result.count, [notice.code for notice in result.warnings]) == (7, ["out_of_order"])


async def test_an_sqlite_without_window_functions_is_named(monkeypatch):
    monkeypatch.setattr("sqlite3.sqlite_version_info", (3, 24, 0))

    with pytest.raises(InvalidOperation, match=r"needs SQLite 3\.25"):
        await OriginalOrder(history=None).sort()
