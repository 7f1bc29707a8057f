"""The detector on SQLAlchemy and on the examples; Django's cases are in its test site."""

import asyncio
import os
import shutil
import smtplib
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from http.client import HTTPConnection
from unittest.mock import patch
from urllib.request import urlopen

import aiohttp
import httpx
import pytest
import requests
from aiohttp import test_utils, web
from celery import Task
from confluent_kafka.schema_registry import Schema
from fastapi import Depends, FastAPI
from flask import Flask
from sqlalchemy import event, insert, select, text
from sqlalchemy.ext.asyncio import AsyncSession
from sqlalchemy.orm import Session, sessionmaker

from postroom import Postroom
from postroom.codecs import encode
from postroom.errors import SettingsError
from postroom.integrations.celery import CeleryOutbox
from postroom.testing.dual_writes import DualWriteDetector
from postroom.testing.fixtures import no_dual_writes  # noqa: F401
from postroom.testing.harness import Harness
from tests.integrations.conftest import Changed, Order, OrderPlaced, template  # noqa: F401
from tests.integrations.conftest import simple as place  # noqa: F401
from tests.support.asgi import TestClient
from tests.support.avro_orders import order_class
from tests.support.dual_writes import INSIDE, finds, ordering
from tests.support.engines import engine  # noqa: F401
from tests.support.manual import ROOT, environment
from tests.testing.services import celery, host, reported, ship, smtp_host  # noqa: F401

# ruff: noqa: F811, S113, S501


@pytest.fixture(params=[False, True], ids=["broker", "eager"])
def eager(request):
    celery.conf.task_always_eager = request.param
    yield
    celery.conf.task_always_eager = False


def test_each_sync_client_is_reported_once_without_credentials(engine, host, smtp_host):
    post = f"POST {host}/pay {INSIDE}"
    expected = [("requests.", post), ("urlopen", post), ("httpx.", post), ("smtp.", "e-mail to b@")]
    with finds(*expected), ordering(engine), smtplib.SMTP(smtp_host, 0, "localhost") as smtp:
        assert requests.post(f"http://user:secret@{host}/pay?token=secret").status_code == 204
        urlopen(f"http://{host}/pay", b"").close()
        httpx.post(f"http://{host}/pay", verify=False)
        smtp.sendmail(from_addr="a@example.com", to_addrs=["b@example.com"], msg="hello")
        requests.get(f"http://{host}/prices")


async def test_async_clients_count_in_their_own_task_and_its_children(place, host):
    engine, began = place.async_engine(), asyncio.Event()
    mocked = httpx.AsyncClient(transport=httpx.MockTransport(lambda _: httpx.Response(204)))

    async def unrelated():
        await began.wait()
        await mocked.post(f"http://{host}/unrelated")

    with finds(("/httpx", "POST"), ("/aiohttp", "POST"), ("session.begin", f"POST {host}/child")):
        other = asyncio.create_task(unrelated())
        async with AsyncSession(engine) as session, session.begin():
            await session.execute(text("delete from orders"))
            began.set()
            await other
            await mocked.post(f"http://{host}/httpx")
            async with aiohttp.ClientSession(f"http://{host}") as client:
                await client.post("/aiohttp")
            await asyncio.gather(mocked.post(f"http://{host}/child"))
    await engine.dispose()


@pytest.mark.usefixtures("eager")
def test_tasks_before_the_first_write_are_reported(engine):
    with finds(("ship.delay", "task shop.ship"), ("|", "task")), engine.begin() as connection:
        ship.delay()
        (ship.s() | ship.s()).delay()
        connection.execute(insert(Order).values(id="1", state="", version=0))


def test_after_commit_is_reported_and_a_savepoint_is_no_commit(engine):
    sessions = sessionmaker(engine)
    event.listen(sessions, "after_commit", lambda _: celery.send_task("audit"))
    expected = [
        ("send_task", f"task audit {INSIDE}"),
        ("send_task", "task audit is sent from after"),
    ]

    with finds(*expected), sessions.begin() as session, session.begin_nested():
        session.add(Order("1"))


def test_a_session_from_a_dependency_and_a_caught_error(engine):
    api = FastAPI()

    def sessions():
        with Session(engine) as session, session.begin():
            yield session

    @api.post("/")
    def order(session=Depends(sessions)):  # noqa: B008
        session.add(Order("1"))
        with suppress(BaseException):
            ship.delay()

    with finds(("ship.delay", "task")):
        TestClient(api).post("/")


@pytest.fixture
def isolated(no_dual_writes, engine):  # noqa: ARG001
    with engine.connect() as connection:
        connection.begin()
        yield connection


def test_only_writing_transactions_of_the_caller_count(isolated, no_dual_writes):
    with finds(("inside", "task")):
        with ordering(isolated), ThreadPoolExecutor() as pool:
            pool.submit(ship.delay).result()
        ship.delay("after the commit")
        with Session(isolated) as session:
            session.execute(select(Order).with_for_update())
            ship.delay("only read")
        with ordering(isolated, "2"):
            celery.send_task("inside")
    no_dual_writes.allow("task inside")


@pytest.fixture
async def seeded(no_dual_writes, place):  # noqa: ARG001
    engine = place.async_engine()
    async with engine.begin() as connection, AsyncSession(connection) as session:
        session.add(Order("1"))
        await session.flush()
        yield session
    await engine.dispose()


async def test_the_data_of_an_async_fixture_is_no_write_of_the_test(seeded):
    assert await seeded.scalar(select(Order.id)) == "1"
    ship.delay()


async def test_a_test_client_is_no_other_system(engine, host):
    api, flask = FastAPI(), Flask(__name__)
    for application in (api, flask):
        application.post("/")(lambda: ship.delay().id)
    asgi = httpx.AsyncClient(transport=httpx.ASGITransport(api))

    async with test_utils.TestClient(test_utils.TestServer(web.Application())) as served:
        with DualWriteDetector(), ordering(engine):
            assert TestClient(api, base_url=f"http://{host}").post("/").status_code == 200
            assert (await asgi.post(f"http://{host}/")).status_code == 200
            assert flask.test_client().post("/").status_code == 200
            assert (await served.post("/")).status == 404


def test_only_a_codec_may_register_its_schema_in_the_transaction(engine, schema_registry):
    order = order_class(schema_registry)

    with finds(("register_schema", "POST")), ordering(engine):
        encode(order("a", 1))
        schema_registry.client().register_schema("other", Schema('"string"'))


@pytest.mark.usefixtures("eager")
def test_only_a_handler_with_a_transaction_is_reported(engine, host):
    app, url = Postroom.from_engine(engine), f"http://{host}"
    tasks = CeleryOutbox(app, celery)
    app.consumer("wrong").on(OrderPlaced)(lambda _: requests.post(url))
    app.consumer("right").on(OrderPlaced, transaction=False)(lambda _: requests.post(url))

    with Harness(app) as outbox, finds(("wrong", "POST")):
        with ordering(engine) as session:
            tasks.send(session, ship.s())
            app.put(session, OrderPlaced("1"))
        assert outbox.drain() == 3


def test_allow_names_a_target_or_a_file(engine):
    with (
        finds(("audit", "task audit"), allow=["shop.ship"]),
        DualWriteDetector(allow=["test_dual_writes.py"]),
        ordering(engine),
    ):
        ship.delay()
        celery.send_task("audit")
    for everything in ("shop.ship", [""], [ship], None):
        with pytest.raises(SettingsError, match="list of texts"):
            DualWriteDetector(allow=everything)


def test_an_error_keeps_the_report_and_everything_is_restored(engine):
    def state():
        classes = (HTTPConnection, smtplib.SMTP, requests.Session, httpx.Client, Task)
        listeners = (Session().dispatch.after_commit, engine.dispatch.commit)
        return [dict(vars(cls)) for cls in classes], [list(group) for group in listeners]

    with patch.object(Task, "apply_async") as mock:
        before = state()
        with pytest.raises(Changed) as caught, DualWriteDetector(), ordering(engine):
            raise Changed(ship.delay("1"))
        assert state() == before

    mock.assert_called_once_with(("1",), {})
    assert "Use CeleryOutbox.send" in caught.value.__notes__[0]


# It also reaches the worker processes of an example.
SITECUSTOMIZE = """
import atexit
from postroom.testing.dual_writes import DualWriteDetector
atexit.register(print, "detector ended")
atexit.register(DualWriteDetector().__enter__().__exit__, None, None, None)
"""
SAGA = """
import time
from fastapi.testclient import TestClient
from shop.app import app
with TestClient(app) as client:
    for country, state in {"DE": "confirmed", "AQ": "compensated"}.items():
        order = {"id": country, "customer": "alice", "item": "cup", "country": country}
        client.post("/orders", json=order)
        while client.get(f"/orders/{country}").json()["state"] != state:
            time.sleep(0.05)
"""
PROGRAMS = {
    "django_shop": ["manage.py", "test"],
    "saga_shop": ["-c", SAGA],
    **{name: [name] for name in ("shop_sqlalchemy.py", "shop_sqlite3.py", "payment.py")},
}


def run_with_detector(folder, arguments, prelude=""):
    (folder / "sitecustomize.py").write_text(prelude + SITECUSTOMIZE)
    variables = {**environment(), "PYTHONPATH": os.pathsep.join([str(folder), str(ROOT / "src")])}
    command = [sys.executable, *arguments]
    run = subprocess.run(
        command, cwd=folder, env=variables, capture_output=True, text=True, timeout=100, check=False
    )
    assert run.returncode == 0, run.stderr
    assert "Error in sitecustomize" not in run.stderr
    assert "detector ended" in run.stdout
    return run.stderr


@pytest.mark.soak
@pytest.mark.parametrize("name", PROGRAMS)
@pytest.mark.one_case
def test_the_examples_have_no_dual_write(tmp_path, name):
    source = ROOT / "examples" / name
    shutil.copytree(source if source.is_dir() else source.parent, tmp_path, dirs_exist_ok=True)

    assert "atexit" not in run_with_detector(tmp_path, PROGRAMS[name])


@pytest.mark.soak
def test_a_dual_write_planted_in_an_example_is_found_without_optional_libraries(tmp_path):
    source = (ROOT / "examples" / "payment.py").read_text()
    (tmp_path / "payment.py").write_text(source.replace(", transaction=False", ""))
    missing = "django sqlalchemy celery requests httpx httpx2 aiohttp werkzeug pytest"
    prelude = f"import sys; sys.modules.update(dict.fromkeys({missing.split()}))"

    printed = run_with_detector(tmp_path, ["payment.py"], prelude)

    assert reported(printed)[0][0].startswith('connection.request("POST"')
