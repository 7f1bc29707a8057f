"""A real `postroom run` keeps its relay, whatever a cancellation or a time limit leaves behind."""

import asyncio
import json
import os
import runpy
import shutil
import signal
import sys
from collections import Counter
from contextlib import asynccontextmanager
from pathlib import Path
from types import SimpleNamespace

import httpx
import pytest
from sqlalchemy import text

from postroom import Message, Query, State
from postroom.lab.servers.postgresql import free_port
from postroom.operations import Operations
from tests.cli.service import service
from tests.support.stopping import is_running, pids
from tests.support.waiting import until
from tests.tasks.conftest import engine_url

pytestmark = [pytest.mark.soak, pytest.mark.timeout(300)]

HERE = Path(__file__).parent
RUN = "-m postroom --app shop:app run"
WEB = """
from fastapi import FastAPI
from postroom.integrations.asgi import Lifespan
from shop import app

web = FastAPI(lifespan=Lifespan(app))
"""


class Shop:
    """The application, as a client of its worker."""

    def __init__(self):
        self.tasks = SimpleNamespace(**runpy.run_path("shop.py", run_name="shop"))
        self.app = self.tasks.app
        self.worker = None

    def defer(self, task, *arguments, key=None):
        with self.app.begin() as session:
            (message,) = task.using(key=key).defer(session, *arguments)
        return message.id

    async def cancel(self, message_id):
        return (await Operations(self.app).cancel(message_id, actor="ann")).outcome

    async def rows(self, *states):
        return await self.app.store.find(Query(states=states), limit=10_000)

    async def publish(self):
        """Return when the relay has sent a new message."""
        message = Message(type="ping", payload=b"")
        with self.app.begin() as session:
            self.app.put(session, message)

        async def is_sent():
            assert self.worker.process.poll() is None
            await asyncio.sleep(0.2)
            unsent = await self.rows(State.READY, State.WAITING, State.DEAD)
            return all(row.message.id != message.id for row in unsent)

        await until(is_sent, within=120)

    async def wait_for_starts(self, count):
        def has_started():
            assert self.worker.process.poll() is None
            return self.worker.output.count("event=consumer-started") >= count

        await until(has_started, within=90)


@pytest.fixture
def start(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    shutil.copy(HERE / "stuck_shop.py", "shop.py")
    shutil.copy(HERE.parent / "support/instrumentation.py", ".")
    Path("web.py").write_text(WEB)
    patched = "from gevent import monkey\nmonkey.patch_all()\nfrom shop import app\n"
    Path("patched.py").write_text(patched)

    @asynccontextmanager
    async def started(command=RUN, url=f"sqlite:///{tmp_path}/shop.db", **environ):
        monkeypatch.setenv("DATABASE", engine_url(url))
        monkeypatch.setenv("POSTROOM_BROKER", f"sqlite:///{tmp_path}/broker.db")
        shop = Shop()
        place = SimpleNamespace(path=tmp_path, environ=os.environ)
        async with shop.app:
            await shop.app.store.migrate()
            with service(place, command, (), **environ) as shop.worker:
                try:
                    await shop.wait_for_starts(1 if "postroom" in command else 0)
                    yield shop
                finally:
                    sys.stdout.write(shop.worker.output[-6000:])

    return started


@pytest.mark.parametrize(
    "environ",
    [{"LIMIT": "1h"}, {"LIMIT": "1s"}, {"LIMIT": "1s", "POSTROOM_BROKER": "memory:"}],
    ids=["cancel", "time_limit", "memory-broker"],
)
async def test_a_stuck_thread_does_not_end_the_relay(start, environ):
    async with start(**environ) as shop:
        message_id = shop.defer(shop.tasks.hang)
        await until(lambda: pids("started"))
        if environ["LIMIT"] == "1h":
            await shop.cancel(message_id)

        await shop.wait_for_starts(2)
        await shop.publish()
        shop.defer(shop.tasks.quick)
        await until(lambda: pids("quick"))

        assert shop.worker.stop() == 0


async def test_a_time_limit_keeps_the_applications_metrics(start):
    address = f"127.0.0.1:{free_port()}"

    def scrape():
        lines = httpx.get(f"http://{address}/metrics", timeout=30).text.splitlines()
        has_counters = any(line.startswith("postroom_") and "_total{" in line for line in lines)
        return lines if has_counters and "answer 42.0" in lines else None

    async with start(f"{RUN} --listen {address}", LIMIT="1h", GAUGE="1") as shop:
        shop.defer(shop.tasks.quick)
        lines = await until(scrape)

    families = Counter(line.split()[2] for line in lines if line.startswith("# TYPE"))
    assert families["process_resident_memory_bytes"] == max(families.values()) == 1


async def test_the_supervisor_answers_for_a_worker_that_crashes_or_freezes(start):
    async with start(f"{RUN} --listen 127.0.0.1:0", LIMIT="1h") as shop:
        run, worker = shop.worker, None
        for _ in range(3):
            (worker,) = run.ready_workers(without=worker)
            assert "were restarted" not in run.get("/health")[1]
            os.kill(worker, signal.SIGKILL)
        (worker,) = run.ready_workers(without=worker)
        crashing = json.loads(run.get("/health")[1])
        os.kill(worker, signal.SIGSTOP)
        status, frozen = run.get("/health")

        assert run.stop() == 0
    assert (crashing["status"], "were restarted" in crashing["reasons"][0]) == ("degraded", True)
    assert (status, f"{worker}): process is frozen" in frozen) == (503, True)
    assert run.output.count("health: http") == 1


async def test_a_process_exits_although_a_logs_lock_stays_held(start):
    async with start() as shop:
        shop.defer(shop.tasks.chatter)
        message_id = shop.defer(shop.tasks.keep_lock, "postroom")
        await until(lambda: pids("started"))
        await shop.cancel(message_id)

        assert await until(shop.worker.process.poll, within=90) == 75


async def test_a_worker_is_replaced_although_a_logs_lock_stays_held(start):
    async with start(LIMIT="1s") as shop:
        shop.defer(shop.tasks.chatter)
        shop.defer(shop.tasks.keep_lock, "shop")

        await until(lambda: len(pids("chatter")) == 2, within=90)
        await shop.publish()
        shop.tasks.note("release")

        assert shop.worker.stop() == 0


async def test_an_interrupted_thread_can_run_its_finally_block(start):
    async with start(LIMIT="1s") as shop:
        shop.defer(shop.tasks.chatter)  # keeps the process, however slow the machine is
        shop.defer(shop.tasks.clean_up)

        assert await until(lambda: pids("cleaned")) == pids("chatter")


async def test_a_worker_runs_and_stops_after_gevent_has_patched_it(start):
    async with start(RUN.replace("shop", "patched")) as shop:
        shop.defer(shop.tasks.quick)
        await until(lambda: pids("quick"))
        await shop.publish()

        assert shop.worker.stop() == 0


@pytest.mark.parametrize(
    "command", [RUN, "-m uvicorn web:web --host 127.0.0.1 --port 0"], ids=["run", "fastapi"]
)
async def test_work_is_stopped_beside_sentry_and_opentelemetry(start, command):
    async with start(command, INSTRUMENTED="1", LIMIT="2s") as shop:
        for name in "12":
            shop.defer(shop.tasks.send, name, key="k")
        await until(lambda: len(pids("effects")) == 3)
        assert pids("effects") == ["1", "1", "2"]

        # On SQLite, a handler's transaction would block the others.
        cancelled = [shop.defer(task, 1, 600) for task in shop.tasks.unlimited[1:]]
        await until(lambda: len(pids("programs")) == 2)
        limited = [shop.defer(task, 1, 600) for task in shop.tasks.limited[1:]]
        await asyncio.gather(*map(shop.cancel, cancelled))

        async def are_dead():
            dead = await shop.rows(State.DEAD)
            return {row.message.id for row in dead} == {*cancelled, *limited}

        await until(are_dead, within=120)
        await until(lambda: not any(is_running(int(pid)) for pid in pids("programs")))
        await shop.publish()


@pytest.mark.timeout(1500)
async def test_200_cancels_and_time_limits(start, store_url):
    if not store_url.startswith("postgresql"):
        pytest.skip("one database with concurrent transactions is enough")
    outcomes, published = {}, []
    slots = asyncio.Semaphore(12)

    async def stop_one(number):
        is_limited = number % 2 == 0
        tasks = shop.tasks.limited if is_limited else shop.tasks.unlimited
        # Some end by themselves at about the time of their cancellation.
        seconds = 1 + number % 7 if number % 10 == 1 else 600
        async with slots:
            message_id = shop.defer(tasks[number // 6 % 3], number, seconds)
            while not any(line.startswith(f"{number}:") for line in pids("started")):
                await asyncio.sleep(0.2)
            outcomes[number] = "limited" if is_limited else await shop.cancel(message_id)

    async def has_settled():
        await shop.publish()
        published.append(asyncio.get_running_loop().time())
        return stops.done() and not await shop.rows(State.READY, State.WAITING, State.HELD)

    async with start(url=store_url, LIMIT="2s") as shop:
        with shop.app.begin() as session:
            session.execute(text("create table ledger (n integer)"))
        stops = asyncio.gather(*map(stop_one, range(200)))
        await until(has_settled, within=1200)
        await stops
        workers = {int(line.partition(":")[2]) for line in pids("started")}
        await until(lambda: sum(map(is_running, workers)) <= 1)
        assert shop.worker.stop() == 0
        with shop.app.begin() as session:
            ledger = session.scalars(text("select n from ledger")).all()
        dead = await shop.rows(State.DEAD)
        programs_left = sum(is_running(int(pid)) for pid in pids("programs"))

    figures = {
        "outcomes": Counter(outcomes.values()),
        "committed": len(ledger),
        "workers": len(workers),
        "frozen": shop.worker.output.count("which has frozen"),
        "programs left": programs_left,
        "published": len(published),
        "longest gap": round(max(map(float.__sub__, published[1:], published, strict=False)), 1),
    }
    sys.stdout.write(f"\n{json.dumps(figures)}\n")
    assert [number for number in ledger if outcomes[number] in {"cancelled", "limited"}] == []
    assert len(set(ledger)) == len(ledger) == 200 - len(dead)
    assert not any(map(is_running, workers))
