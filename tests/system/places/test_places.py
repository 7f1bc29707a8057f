"""The README's applications in a container, under web servers, and on a constrained database."""

import re
import sys
from pathlib import Path
from urllib.parse import urlsplit

import psycopg
import pytest

from postroom.lab.servers.postgresql import unprivileged
from tests.support.closing_proxy import ClosingProxy
from tests.support.postgresql import database
from tests.support.servers import missing, needed, postgresql_servers
from tests.system.places.deployment import POSTROOM, get

pytestmark = [pytest.mark.soak, pytest.mark.timeout(600)]

UVICORN = "uvicorn web:asgi --port {port} --lifespan off --no-access-log"
GUNICORN = "gunicorn --preload --workers 3 --bind 127.0.0.1:{port}"
SERVERS = {
    "gunicorn": f"{GUNICORN} web:wsgi",
    "uvicorn": f"{UVICORN} --workers 3",
    # By itself, uvicorn spawns its workers.
    "forked_uvicorn": f"{GUNICORN} --worker-class uvicorn.workers.UvicornWorker web:asgi",
    "uwsgi": "uwsgi --master --processes 3 --threads 2 --http-socket 127.0.0.1:{port} "
    "--module web:wsgi --virtualenv {venv} --need-app --die-on-term --disable-logging",
}
PUT = """
import shop, postroom
with shop.app.begin() as session:
    shop.app.put(session, postroom.Message(type="shop.opened", topic="shop", payload=b"{}"))
"""


@pytest.fixture(params=needed(postgresql_servers(), "PostgreSQL"))
def postgresql(request):
    with database(request.param.url) as url:
        yield url


def initialize(deployment, url):
    deployment.environ["DATABASE_URL"] = url
    return deployment.run(*POSTROOM, "init")


def confine(deployment):
    deployment.folder.chmod(0o555)
    deployment.user = unprivileged()
    try:
        deployment.run(sys.executable, "-c", "import os; assert not os.access('.', os.W_OK)")
    except PermissionError:
        missing("Python that the user nobody can run")


def test_a_user_without_a_home_in_a_read_only_folder(deployment, postgresql):
    confine(deployment)
    views = [initialize(deployment, postgresql)]

    with deployment.worker() as ready, deployment.web_server(UVICORN) as web:
        deployment.request(web, 10)
        deployment.assert_all_handled()
        views += [deployment.run(*POSTROOM, command) for command in ("status", "doctor")]
        views.append(get(ready).text)
        dead_letters = deployment.run(*POSTROOM, "dead", "list")

    for view in views:
        assert bool(re.search("broker|relay", view)) == (deployment.application != "tasks"), view
    assert "unreachable" not in dead_letters


@pytest.mark.parametrize("deployment", ["tasks"], indirect=True)
def test_a_task_worker_reports_a_message_that_it_cannot_send(deployment, postgresql):
    confine(deployment)
    initialize(deployment, postgresql)

    with deployment.worker() as ready:
        deployment.run(sys.executable, "-c", PUT)

        deployment.wait_until(lambda: "cannot use its broker" in get(ready).text)
        deployment.wait_until(lambda: "no broker is configured" in deployment.output)


@pytest.mark.parametrize("server", SERVERS)
@pytest.mark.one_case
def test_web_workers_share_no_connection(deployment, postgresql, server):
    program = SERVERS[server].split()[0]
    if not Path(sys.executable).with_name(program).exists():
        missing(program)
    initialize(deployment, postgresql)
    sessions = set()

    def several_processes_have_served():
        sessions.update(deployment.request(web, 120))
        return len({process for process, _ in sessions}) > 1

    with deployment.worker(), deployment.web_server(SERVERS[server]) as web:
        deployment.wait_until(several_processes_have_served)
        deployment.assert_all_handled()

    assert len({backend for _, backend in sessions}) == len(sessions)


@pytest.fixture
def limited_role(postgresql):
    """The URL of the database for a role with 20 connections; a superuser has no limit."""
    parts = urlsplit(postgresql)
    role = parts.path[1:]
    with psycopg.connect(postgresql, autocommit=True) as admin:
        admin.execute(f"create role {role} login password 'secret' connection limit 20")
        admin.execute(f"grant all on schema public to {role}")
        yield parts._replace(netloc=f"{role}:secret@{parts.hostname}:{parts.port}").geturl()
        admin.execute(f"drop owned by {role} cascade; drop role {role}")


def test_a_limit_of_20_connections(deployment, limited_role):
    initialize(deployment, limited_role)

    with deployment.web_server(UVICORN) as web:
        deployment.request(web, 300)
        with deployment.worker("--workers", "2") as ready:
            deployment.assert_all_handled(may_repeat=True)
            deployment.wait_for_status(ready, 200)


def test_a_proxy_that_drops_idle_connections(deployment, postgresql):
    with ClosingProxy(postgresql) as proxy, psycopg.connect(postgresql, autocommit=True) as admin:
        initialize(deployment, proxy.url)
        with deployment.worker() as ready, deployment.web_server(UVICORN) as web:
            proxy.idle_timeout = 4
            backends = [int(backend) for _, backend in deployment.request(web, 20)]
            remaining = "select from pg_stat_activity where pid = any(%s)"
            deployment.wait_until(lambda: not admin.execute(remaining, [backends]).rowcount)

            deployment.request(web, 20)

            deployment.assert_all_handled(may_repeat=True)
            deployment.wait_for_status(ready, 200)


def test_a_proxy_that_accepts_and_closes(deployment, postgresql):
    with ClosingProxy(postgresql) as proxy:
        initialize(deployment, proxy.url)
        with deployment.worker() as ready, deployment.web_server(UVICORN) as web:
            proxy.max_replies = 0
            deployment.wait_for_status(ready, 503)
            deployment.wait_until(lambda: proxy.ended > 20)
            proxy.max_replies = None

            deployment.request(web, 20)

            deployment.assert_all_handled()
            deployment.wait_for_status(ready, 200)
