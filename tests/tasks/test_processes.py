"""Periodic tasks in real processes that are killed."""

import asyncio
import random
import subprocess
import sys
from datetime import datetime, timedelta
from itertools import pairwise

import pytest
import sqlalchemy as sa

from tests.support.waiting import until
from tests.tasks.conftest import engine_url

PROGRAM = """
from datetime import datetime
from sqlalchemy import text
from postroom import Postroom

app = Postroom.from_url({url!r})
app.consumer("tasks", broker=None, lease="2s", starts=100)

@app.periodic("* * * * * *", timezone="Europe/Berlin", missed="all")
def count(context, at: datetime):
    assert at.tzinfo.key == "Europe/Berlin"
    context.connection.execute(text("insert into tick values (:at)"), dict(at=at.isoformat()))
"""
COMMAND = [sys.executable, "-m", "postroom", "--app", "shop:app"]


def start(word):
    return subprocess.Popen([*COMMAND, word], stdout=subprocess.DEVNULL)


@pytest.mark.soak
@pytest.mark.crash
async def test_each_tick_takes_effect_once_while_three_workers_are_killed(store_url, tmp_path):
    (tmp_path / "shop.py").write_text(PROGRAM.format(url=engine_url(store_url)))
    engine = sa.create_engine(engine_url(store_url), poolclass=sa.NullPool)
    with engine.begin() as connection:
        connection.execute(sa.text("create table tick (moment varchar(40))"))
    assert start("init").wait() == 0

    def ticks():
        with engine.connect() as connection:
            moments = connection.scalars(sa.text("select moment from tick"))
            return sorted(map(datetime.fromisoformat, moments))

    async def wait_for_tick():
        before = len(ticks())
        await until(lambda: len(ticks()) > before)

    workers = [start("run") for _ in range(3)]
    try:
        for _ in range(8):
            await wait_for_tick()
            # Kill at any point of the next tick.
            await asyncio.sleep(random.random())  # noqa: S311
            victim = workers.pop(0)
            victim.kill()
            victim.wait()
            workers.append(start("run"))
        await wait_for_tick()
    finally:
        for worker in workers:
            worker.kill()
            worker.wait()

    assert {later - earlier for earlier, later in pairwise(ticks())} == {timedelta(seconds=1)}
