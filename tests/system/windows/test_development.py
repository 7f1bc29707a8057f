"""What a developer does, with real processes; `make matrix ONLY=windows` runs it under Wine.

It imports nothing from `tests`, whose support code needs POSIX, and passes on Linux too.
"""

import os
import re
import secrets
import shutil
import subprocess
import sys
import threading
import time
from contextlib import ExitStack, suppress
from pathlib import Path
from urllib.request import HTTPCookieProcessor, ProxyHandler, build_opener

import pytest
from sqlalchemy import NullPool, create_engine, make_url

from postroom import Postroom, Settings
from postroom.errors import SettingsError, StoreError

pytestmark = [pytest.mark.soak, pytest.mark.timeout(900)]

WINDOWS = sys.platform == "win32"
DEADLINE = 300
POSTROOM = ("-m", "postroom", "--app", "shop:app")
ADMIN_CLIENTS = {"postgresql": "postgresql+psycopg", "mysql": "mysql+pymysql"}
PREPARE = """
import shop
from postroom.cli.main import app
app(["--app", "shop:app", "init"], standalone_mode=False)
shop.commit(lambda session: shop.{})
"""
ORDER = "app.put(session, shop.OrderPlaced('Łódź'))"


def until(condition, describe=str):
    deadline = time.monotonic() + DEADLINE
    while not (result := condition()):
        assert time.monotonic() < deadline, describe()
        time.sleep(0.2)
    return result


def page(url):
    """Return the page once its server answers."""

    def fetch():
        opener = build_opener(ProxyHandler({}), HTTPCookieProcessor())
        with suppress(OSError), opener.open(url, timeout=DEADLINE) as response:
            return response.read().decode()

    return until(fetch)


class Python:
    """A process, and the output of it and its children."""

    def __init__(self, arguments, folder, environ):
        self.process = subprocess.Popen(
            [sys.executable, *arguments],
            cwd=folder,
            env=environ,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
        )
        self.output = ""
        self._folder = folder
        self._reader = threading.Thread(target=self._read, daemon=True)
        self._reader.start()

    def _read(self):
        with self.process.stdout as lines:
            for line in lines:
                self.output += line.decode(errors="replace")

    def expect(self, pattern):
        def is_decided():
            return re.search(pattern, self.output) or not self._reader.is_alive()

        until(is_decided, lambda: self.output)
        match = re.search(pattern, self.output)
        assert match, self.output
        return match[0]

    def wait(self):
        """Return its exit code, once its children have ended too."""
        self._reader.join(DEADLINE)
        assert not self._reader.is_alive(), self.output
        return self.process.wait()

    def finish(self):
        assert self.wait() == 0, self.output
        return self.output

    def interrupt(self):
        (self._folder / "interrupt").touch()
        return self.finish()

    def kill(self):
        self.process.kill()
        self.wait()


@pytest.fixture
def folder(tmp_path):
    project = tmp_path / "mój sklep"
    shutil.copytree(Path(__file__).with_name("project"), project, copy_function=shutil.copyfile)
    return project


@pytest.fixture
def client():
    return "sqlite"


@pytest.fixture
def database_url(client, folder):
    product = client.partition("+")[0]
    if product == "sqlite":
        yield f"{client}:///{folder / 'shop.db'}"
        return
    variable = f"POSTROOM_TEST_{product.upper()}"
    if not os.environ.get(variable):
        report = pytest.fail if os.environ.get("CI") == "true" else pytest.skip
        report(f"{product} is not installed or not running: see Servers in CONTRIBUTING.md")
    server = make_url(os.environ[variable].split()[0]).set(drivername=ADMIN_CLIENTS[product])
    name = f"development_{secrets.token_hex(4)}"
    with create_engine(server, poolclass=NullPool, isolation_level="AUTOCOMMIT").connect() as admin:
        admin.exec_driver_sql(f"create database {name}")
        yield server.set(drivername=client, database=name).render_as_string(hide_password=False)
        admin.exec_driver_sql(f"drop database {name}")


@pytest.fixture
def python(folder, database_url):
    with ExitStack() as stack:

        def start(*arguments):
            environ = {
                **os.environ,
                "DATABASE_URL": database_url,
                "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1",
                "PYTEST_ADDOPTS": "",
            }
            started = Python(arguments, folder, environ)
            stack.callback(started.kill)
            return started

        yield start


@pytest.fixture
def service(python):
    return lambda line: python("interruptible.py", "--app", "shop:app", *line.split())


@pytest.mark.parametrize("client", ["sqlite+aiosqlite", "postgresql+psycopg", "mysql+asyncmy"])
def test_dev_restarts_gracefully_and_keeps_its_console(python, service, folder):
    python("-c", PREPARE.format(ORDER)).finish()
    dev = service("dev --listen 127.0.0.1:0")
    url = dev.expect(r"http://\S+")
    dev.expect("billed Łódź")
    assert "billing" in page(url)

    with (folder / "shop.py").open("a") as source:
        source.write("say('second version')\n")

    dev.expect("second version")
    assert "SIGTERM: stopping" in dev.output
    assert "billing" in page(url)
    output = dev.interrupt()
    # Wine refuses the second of two simultaneous wake-ups of a loop, which Python then reports.
    assert output.count("Traceback") == output.count("send to the signal wakeup fd"), output


@pytest.mark.parametrize("client", ["mysql"])
def test_a_store_from_the_settings_gets_a_loop_for_its_client(python, folder, database_url):
    (folder / "postroom.toml").write_text(f"store = '{database_url}'\nbroker = 'sqlite:///b.db'")
    python("-m", "postroom", "init").finish()

    assert "0 sent" in python("-m", "postroom", "run", "--until-empty").finish()


def test_a_handler_can_start_a_program(python, service):
    python("-c", PREPARE.format("start_a_program.defer(session)")).finish()

    worker = service("run --listen 127.0.0.1:0")

    worker.expect("the program exited with 7")
    assert "postroom_" in page(worker.expect(r"http://\S+/metrics"))
    assert "SIGINT: stopping" in worker.interrupt()


def test_cancelling_a_call_that_hangs_replaces_its_worker(python, service):
    python("-c", PREPARE.format("hang.defer(session)")).finish()
    supervisor = service("run --workers 1 --listen 127.0.0.1:0")
    supervisor.expect("hanging")

    def running_id():
        return re.search(r"[0-9a-f-]{36}", python(*POSTROOM, "status").finish())

    python(*POSTROOM, "cancel", until(running_id)[0], "--timeout", "5m").finish()

    supervisor.expect(r"(?s)is being replaced.*worker 1 \(pid \d+\) started")
    assert "postroom_" in page(supervisor.expect(r"http://\S+/metrics"))
    assert "replacements" in supervisor.interrupt()


@pytest.mark.parametrize("client", ["mysql+pymysql"])
def test_a_worker_is_replaced_at_its_limit_and_dies_with_its_supervisor(python, service):
    python("-c", PREPARE.format(ORDER)).finish()
    supervisor = service("run --max-memory 2MiB")
    supervisor.expect(r"(?s)is being replaced.*--max-memory is below")

    supervisor.kill()  # returns once no worker has the pipe

    assert supervisor.output.count("billed Łódź") == 1


def test_the_demo_of_the_console_stops_cleanly(service):
    console = service("console --demo --listen 127.0.0.1:0")

    assert "Postroom" in page(console.expect(r"http://\S+"))
    assert "error:" not in console.interrupt()


def test_a_closed_pipe_ends_a_command_silently(tmp_path):
    command = [sys.executable, "-m", "postroom", "monitor", "--print", "dashboard"]
    with subprocess.Popen(
        command, cwd=tmp_path, stdout=subprocess.PIPE, stderr=subprocess.PIPE
    ) as process:
        process.stdout.close()

        assert process.stderr.read() == b""


@pytest.mark.parametrize("spelling", ["{native}", "{forward}", "/{forward}", "shop.db"])
async def test_a_path_in_a_settings_file(folder, spelling):
    database = folder / "shop.db"
    path = spelling.format(native=database, forward=database.as_posix())
    config = folder / "postroom.toml"
    config.write_text(f"store = 'sqlite:///{path}'", "utf-8")

    async with Postroom(Settings.load(config, {})) as app:
        await app.store.migrate()
        await app.broker.ping()

    assert Postroom(Settings(store=app.store.url)).store.path.samefile(database)
    shutil.rmtree(folder)  # Windows refuses if a file is still open


@pytest.mark.skipif(not WINDOWS, reason="elsewhere, a file name may have a tab")
def test_an_unescaped_backslash_in_code_is_explained():
    with pytest.raises(SettingsError, match="forward slashes"):
        _ = Postroom.from_url("sqlite:///C:\temp\new.db").store


def test_a_file_uri_names_the_same_database(tmp_path):
    database = tmp_path / "shop.db"

    app = Postroom.from_url(f"sqlite:///{database.as_uri()}?uri=true")

    assert app.store.path == database


@pytest.mark.skipif(not WINDOWS, reason="only Windows has the proactor loop")
@pytest.mark.parametrize("client", ["mysql"])
@pytest.mark.filterwarnings("ignore::pytest.PytestUnraisableExceptionWarning")  # asyncmy's socket
async def test_tls_to_mysql_on_the_default_loop_is_explained(database_url):
    with pytest.raises(StoreError, match="SelectorEventLoop"):
        async with Postroom(Settings(store=database_url, broker="memory:")) as app:
            await app.store.migrate()


@pytest.mark.parametrize(
    "client", ["sqlite", "postgresql+psycopg_async", "postgresql+asyncpg", "mysql+pymysql"]
)
def test_the_commands(python):
    output = python("tour.py").finish()

    assert ("the lab needs fork" in output) == WINDOWS


@pytest.mark.parametrize("client", ["sqlite", "postgresql+psycopg_async", "mysql+pymysql"])
def test_the_fixtures(python):
    assert "1 passed" in python("-m", "pytest", "fixture_cases.py").finish()
