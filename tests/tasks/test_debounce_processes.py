"""Four processes edit one page through kills; the last run of its debounced task sees them all."""

import asyncio
import random
import subprocess
import sys

import pytest
import sqlalchemy as sa

from tests.support.waiting import until
from tests.tasks.conftest import engine_url

EDITS, BURST = 200, 20
PROGRAM = """
import random, sys, time
from sqlalchemy import text
from postroom import Postroom

app = Postroom.from_url({url!r})
app.consumer("tasks", broker=None, lease="2s", poll="50ms", starts=100)
COUNT = text("select count(*) from edit")

@app.task
def index(context):
    seen = context.connection.scalar(COUNT)
    time.sleep(random.random() / 20)
    context.connection.execute(text("insert into run values (:seen)"), dict(seen=seen))

def edit(number):
    with app.begin() as session:
        # The put comes first, so no lock of the edit itself orders the transactions.
        delay = random.choice([None, "50ms", "200ms"])
        index.using(unique="page", unique_for="until_start", delay=delay).defer(session)
        time.sleep(random.random() / 10)
        session.execute(text("insert into edit values (:number)"), dict(number=number))

if __name__ == "__main__":
    for line in sys.stdin:
        edit(int(line))
        print(flush=True)
"""
COMMAND = [sys.executable, "-m", "postroom", "--app", "wiki:app"]


class Processes:
    """Workers, and editors that make one edit for each line of input."""

    def __init__(self):
        self.rng = random.Random()  # noqa: S311
        self.running = set()
        self.workers = []
        self.killed_workers = self.killed_editors = 0

    async def start(self, *command):
        process = await asyncio.create_subprocess_exec(
            *command, stdin=subprocess.PIPE, stdout=subprocess.PIPE
        )
        self.running.add(process)
        return process

    async def kill(self, process):
        self.running.remove(process)
        process.kill()
        await process.communicate()

    async def replace_worker(self):
        await asyncio.sleep(self.rng.random() / 2)
        await self.kill(self.workers.pop(0))
        self.killed_workers += 1
        self.workers.append(await self.start(*COMMAND, "run"))

    async def edit(self, editor, numbers, is_committed):
        """Make edits until none is left, and kill the editor during some; return its successor."""
        while numbers:
            number = numbers.pop()
            editor.stdin.write(b"%d\n" % number)
            if self.rng.random() > 0.05:
                assert await editor.stdout.readline(), "an edit has failed"
                continue
            await asyncio.sleep(self.rng.random() / 10)
            await self.kill(editor)
            self.killed_editors += 1
            editor = await self.start(sys.executable, "wiki.py")
            await asyncio.sleep(0.2)  # a commit may be on its way
            if not await asyncio.to_thread(is_committed, number):
                numbers.append(number)
        return editor


@pytest.mark.soak
@pytest.mark.crash
@pytest.mark.timeout(600)
async def test_the_last_run_sees_the_last_edit_of_each_burst(store_url, tmp_path):
    (tmp_path / "wiki.py").write_text(PROGRAM.format(url=engine_url(store_url)))
    engine = sa.create_engine(engine_url(store_url), poolclass=sa.NullPool)
    with engine.begin() as connection:
        connection.execute(sa.text("create table edit (number integer)"))
        connection.execute(sa.text("create table run (seen integer)"))

    def value_of(query, **values):
        with engine.connect() as connection:
            return connection.scalar(sa.text(query), values)

    def is_committed(number):
        return value_of("select count(*) from edit where number = :number", number=number)

    def is_idle():
        return not value_of("select count(*) from postroom_outbox where state <> 'sent'")

    processes = Processes()
    initializing = await asyncio.create_subprocess_exec(*COMMAND, "init", stdout=subprocess.DEVNULL)
    assert await initializing.wait() == 0
    try:
        processes.workers = [await processes.start(*COMMAND, "run") for _ in range(2)]
        editors = [await processes.start(sys.executable, "wiki.py") for _ in range(4)]
        for first in range(0, EDITS, BURST):
            numbers = list(range(first, first + BURST))
            editing = [processes.edit(editor, numbers, is_committed) for editor in editors]
            *editors, _ = await asyncio.gather(*editing, processes.replace_worker())
            await until(lambda: asyncio.to_thread(is_idle))

            assert value_of("select max(seen) from run") == value_of("select count(*) from edit")
    finally:
        for process in list(processes.running):
            await processes.kill(process)

    runs = value_of("select count(*) from run")
    kills = f"{processes.killed_workers} workers and {processes.killed_editors} editors killed"
    print(f"{engine.name}: {runs} runs for {EDITS} edits; {kills}")  # noqa: T201
    assert value_of("select count(distinct number) from edit") == EDITS
    assert runs < EDITS / 2
