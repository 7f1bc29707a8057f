"""The guides for ASGI applications, FastStream and Celery, with their real servers and workers."""

import re
import socket
import sqlite3
from contextlib import closing, contextmanager
from datetime import timedelta
from textwrap import dedent
from uuid import uuid4

import httpx
import psycopg
import pytest
import redis

from postroom import Message, Postroom, Settings
from postroom.stores.postgresql import PostgresqlStore
from tests.support.manual import (
    ROOT,
    blocks,
    follow,
    matches,
    run,
    run_console,
    running,
    wait,
)
from tests.support.nats import sandbox
from tests.support.servers import nats_servers, needed, redis_servers
from tests.support.waiting import until

pytestmark = pytest.mark.slow

RELAYS = "select distinct owner from postroom_lane where route = 'default' and owner is not null"
SENT = 'postroom_sent_total{route="default"} 21.0'
# The first insert fails at its commit. A sequence is not rolled back, so the next one succeeds.
PARCELS = """
create table parcel (order_id text);
create sequence commits;
create function fail_once() returns trigger language plpgsql as $$
begin
    if nextval('commits') = 1 then raise 'the first commit fails'; end if;
    return null;
end $$;
create constraint trigger fail_once after insert on parcel deferrable initially deferred
for each row execute function fail_once();
"""
RECEIPT_TASKS = """
from pathlib import Path
from celery import shared_task
from postroom import RetryAfter
from postroom.integrations.django import task

def send(order_id):
    if not (marker := Path("failed once")).exists():
        marker.touch()
        raise RetryAfter(0.001)
    print("receipt for", order_id)
"""
CELERY_APP = """
import os
from celery import Celery

os.environ["DJANGO_SETTINGS_MODULE"] = "mysite.settings"
app = Celery(broker={url!r}, broker_transport_options={{"global_keyprefix": {prefix!r}}})
app.autodiscover_tasks()
"""


@contextmanager
def uvicorn(folder, app):
    """Serve with two workers and uvloop; give the URL once both have started."""
    (metrics := folder / f"metrics-{uuid4().hex}").mkdir()
    with socket.create_server(("127.0.0.1", 0)) as listener:
        fd = listener.fileno()
        with running(
            folder,
            *("uvicorn", app, "--workers", "2", "--loop", "uvloop", "--fd", str(fd)),
            *("--timeout-worker-healthcheck", "60"),
            variables={"PROMETHEUS_MULTIPROC_DIR": str(metrics), "PYTHONUNBUFFERED": "1"},
            pass_fds=[fd],
        ):
            wait(lambda: (folder / "log").read_text().count("startup complete") == 2)
            yield f"http://127.0.0.1:{listener.getsockname()[1]}"
    log = (folder / "log").read_text()
    assert log.count("shutdown complete") == 2
    assert "Traceback" not in log


@pytest.fixture(scope="module")
def project(tmp_path_factory):
    """The folder of the FastAPI guide, up to where it starts the server."""
    folder = tmp_path_factory.mktemp("fastapi")
    page = blocks("docs/guides/fastapi.md")
    follow(
        (one for one in page if one.language != "sh" and not re.search("curl|pytest", one.text)),
        folder,
    )
    return folder


def query(folder, sql):
    with closing(sqlite3.connect(folder / "shop.db")) as connection:
        return connection.execute(sql).fetchall()


@pytest.mark.soak
def test_the_first_task_of_the_fastapi_guide(project):
    console, _ = (one for one in blocks("docs/guides/fastapi.md") if "curl" in one.text)

    with uvicorn(project, "signup:app") as url:
        run_console(console.text.replace("http://127.0.0.1:8000", url), project)
        wait(lambda: "welcome, ada@example.com" in (project / "log").read_text())


@pytest.mark.soak
def test_the_fastapi_guide_with_two_workers(project):
    _, console = (one for one in blocks("docs/guides/fastapi.md") if "curl" in one.text)
    orders = range(100, 120)
    program = project / "shop.py"
    program.write_text(program.read_text().replace("n(postroom)", "n(postroom, metrics=True)"))

    with uvicorn(project, "shop:app") as url, httpx.Client(base_url=url, timeout=60) as client:
        for line, shown in re.findall(r"(?m)^\$ (.+)\n((?:(?!\$ ).*\n)*)", console.text):
            command = line.replace("http://127.0.0.1:8000", url)
            wait(lambda: matches(shown, run(command, project)))  # noqa: B023
        for order in orders:
            client.post(f"/orders/{order}", headers={"connection": "close"}).raise_for_status()
        wait(lambda: len(client.get("/invoices").json()) > len(orders))
        wait(lambda: len(query(project, RELAYS)) == 2)
        # One worker answers with the count of both.
        wait(lambda: SENT in client.get("/postroom/metrics").text)

    assert {order for (order,) in query(project, "select order_id from invoice")} == {
        42,
        *orders,
    }
    assert query(project, "select count(*) from invoice") == [(21,)]
    assert query(project, "select * from postroom_relay") == []


@pytest.mark.soak
@pytest.mark.parametrize("app", ["on_starlette:app", "on_litestar:app"])
def test_the_other_frameworks_with_two_workers(project, app):
    with uvicorn(project, app) as url:
        wait(lambda: httpx.get(f"{url}/postroom/ready", timeout=60).is_success)
        wait(lambda: len(query(project, RELAYS)) == 2)

    assert query(project, "select * from postroom_relay") == []


def test_init_points_to_alembic(shop):
    assert "alembic" not in shop.cli("doctor").out.lower()
    with closing(sqlite3.connect(shop.path / "shop.db")) as connection:
        connection.execute("create table alembic_version (version_num text)")

    init, doctor = shop.cli("init"), shop.cli("doctor")

    assert (init.code, doctor.code) == (0, 0)
    assert "up to date" in init.out
    assert "docs/guides/alembic.md" in init.err
    assert "alembic" not in doctor.out.lower()
    assert "no problems found" in doctor.out


def recipe(name, folder, postgresql, replacements):
    """Save a program of the inbox guide; return a function that reads the parcels."""
    (text,) = (one.text for one in blocks("docs/guides/own-loop.md") if one.title == name)
    for old, new in {
        "://shop@db/shop": postgresql[postgresql.index(":") :],
        **replacements,
    }.items():
        assert old in text
        text = text.replace(old, new)
    (folder / name).write_text(text)
    with psycopg.connect(postgresql, autocommit=True) as connection:
        connection.execute(PostgresqlStore(postgresql).schema() + PARCELS)

    def parcels():
        with psycopg.connect(postgresql) as connection:
            return sorted(order for (order,) in connection.execute("select * from parcel"))

    return parcels


@pytest.mark.soak
@pytest.mark.parametrize("server", needed(nats_servers(), "NATS"))
async def test_the_faststream_recipe(server, postgresql, tmp_path):
    nats = sandbox(server.url)
    names = {
        "nats://nats:4222": nats.url,
        '"postroom"': repr(nats.stream),
        "shop.order-placed": nats.topic,
    }
    parcels = recipe("shipping.py", tmp_path, postgresql, names)
    settings = Settings(store="memory:", broker=f"{nats.url}?stream={nats.stream}")

    async def publish(order):
        payload = b'{"order_id": "%s"}' % order.encode()
        sent = Message(id=order, type="shop.order-placed", topic=nats.topic, payload=payload)
        async with Postroom(settings) as postroom:
            await postroom.broker.publish([sent], timeout=timedelta(seconds=60))

    async def all_acknowledged():
        async with nats.jetstream() as jetstream:
            info = await jetstream.consumer_info(nats.stream, "shipping")
        return not (info.num_pending or info.num_ack_pending)

    await nats.make()
    try:
        for orders in (["1"], ["1", "2"]):
            await publish(orders[-1])
            with running(tmp_path, "faststream", "run", "shipping:app"):
                await until(lambda: orders[-1] in parcels())  # noqa: B023
                await until(all_acknowledged)
            assert parcels() == orders
            # A new JetStream consumer gets every message again.
            async with nats.jetstream() as jetstream:
                await jetstream.delete_consumer(nats.stream, "shipping")
    finally:
        await nats.remove()


@pytest.mark.soak
@pytest.mark.parametrize("server", needed(redis_servers()[:1], "Redis"))
def test_the_celery_recipe(server, postgresql, tmp_path):
    prefix = f"{uuid4().hex}:"
    own_keys = f'"{server.url}", broker_transport_options={{"global_keyprefix": "{prefix}"}}'
    parcels = recipe("tasks.py", tmp_path, postgresql, {'"redis://redis:6379/0"': own_keys})
    send = "from tasks import ship; [ship.apply_async([n], task_id='ship-' + n) for n in '1122']"

    with closing(redis.Redis.from_url(server.url)) as client:
        try:
            run(f'python -c "{send}"', tmp_path)
            with running(tmp_path, "celery", "-A", "tasks", "worker", "-c", "2", "-l", "info"):
                wait(lambda: (tmp_path / "log").read_text().count("succeeded in") == 4)
        finally:
            for key in client.scan_iter(f"{prefix}*"):
                client.delete(key)

    assert "the first commit fails" in (tmp_path / "log").read_text()
    assert parcels() == ["1", "2"]


@pytest.mark.soak
@pytest.mark.parametrize("server", needed(redis_servers()[:1], "Redis"))
def test_a_call_that_celery_still_has_is_retried_by_postroom(server, tmp_path):
    settings = next(block for block in blocks("docs/guides/django.md") if block.title)
    page = (ROOT / "docs/guides/from-celery.md").read_text()
    declarations = dedent(
        re.search(r"^    ```python\n(.*?)^    ```", page, re.DOTALL | re.MULTILINE)[1]
    )
    prefix = f"{uuid4().hex}:"
    run("django-admin startproject mysite . && python manage.py startapp shop", tmp_path)
    with (tmp_path / settings.title).open("a") as file:
        file.write(settings.text)
    tasks = RECEIPT_TASKS + declarations.replace(": ...", ": send(order_id)")
    (tmp_path / "shop/tasks.py").write_text(tasks)
    (tmp_path / "old.py").write_text(CELERY_APP.format(url=server.url, prefix=prefix))
    run("python manage.py migrate -v 0", tmp_path)

    with closing(redis.Redis.from_url(server.url)) as client:
        try:
            run("celery -A old call shop.tasks.send_receipt --args '[42]'", tmp_path)
            with running(tmp_path, "celery", "-A", "old", "worker", "-c", "2", "-l", "info"):
                wait(lambda: re.search("succeeded in|raised", (tmp_path / "log").read_text()))
        finally:
            for key in client.scan_iter(f"{prefix}*"):
                client.delete(key)

    assert "succeeded in" in (tmp_path / "log").read_text()
    # The first worker can exit before the retry is due.
    outputs = [run("python manage.py postroom run --until-empty", tmp_path) for _ in range(2)]
    assert "".join(outputs) == "receipt for 42\n"
