"""Poison that kills the process: no exception is caught, and no retry counter moves.

A supervisor starts the consumer again and again. After a few starts the message is given up
without running, and what was in flight beside it is not taken for it.
"""

import asyncio
import subprocess
import sys
from datetime import timedelta
from pathlib import Path

import pytest

from postroom.brokers.sqlite import EmbeddedBroker
from postroom.consumer import Mode
from postroom.message import Message
from tests.system.field.conftest import Shop
from tests.system.field.dying import KILLER

MESSAGES = 20
STARTS = 3
"""As many as a consumer allows, where nothing else is said."""


@pytest.mark.soak_except("direct-5")
@pytest.mark.crash
@pytest.mark.parametrize(
    ("mode", "batch"), [("direct", 1), ("direct", 5), ("store-first", 1), ("broker", 1)]
)
async def test_a_message_that_kills_the_process(
    small_shop: Shop, tmp_path: Path, mode: Mode, batch: int
) -> None:
    broker = EmbeddedBroker(tmp_path / "broker.db")
    await broker.open()
    orders = [
        Message(id=str(n), type="shop.order-placed", topic="shop.order-placed", payload=b"{}")
        for n in range(MESSAGES)
    ]
    assert not any(await broker.publish(orders, timeout=timedelta(seconds=5)))
    lives = 0

    while await _life(tmp_path, mode, batch) != 0:
        lives += 1
        assert lives <= STARTS + 1, "it never gives the message up"

    letters = await broker.dead_letters("billing")
    await broker.close()
    # A first delivery is not counted. For a stored row, the expired lease proves the first crash.
    unsuspected = mode != "store-first"
    starts = (tmp_path / "starts").read_text().split()
    assert starts.count(KILLER) == lives == STARTS + unsuspected
    assert small_shop.orders() == {str(n) for n in range(MESSAGES)} - {KILLER}
    kept = [
        (str(row[0]), row[1])
        for row in small_shop.query("select id, error from postroom_outbox where state = 'dead'")
    ] + [(letter.message.id, letter.reason) for letter in letters]
    [(dead, reason)] = kept
    assert dead == KILLER
    assert "started 3 times" in reason


async def _life(folder: Path, mode: Mode, batch: int) -> int:
    """Let the consumer live once; return its exit code."""
    process = await asyncio.create_subprocess_exec(
        *(sys.executable, "-m", "tests.system.field.dying"),
        *(str(folder), mode, str(batch), str(MESSAGES - 1)),
        cwd=Path(__file__).parents[3],
        stderr=subprocess.DEVNULL,
    )
    return await asyncio.wait_for(process.wait(), 60)
