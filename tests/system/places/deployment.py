"""The README's two applications, and their processes."""

import os
import re
import signal
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from pathlib import Path

import httpx

from postroom.lab.servers.postgresql import free_port

HERE = Path(__file__).parent
POSTROOM = (sys.executable, "-m", "postroom", "--app", "shop:app")
_DEADLINE = 120
_ENGINE = """
import sqlalchemy
url = os.environ["DATABASE_URL"].replace("postgresql:", "postgresql+psycopg:")
engine = sqlalchemy.create_engine(url, pool_pre_ping=True)
"""


def source_of(application, *, own_engine=True):
    """Return the README's code with URLs from the environment, and `submit(session, name)`."""
    readme = (HERE.parents[2] / "README.md").read_text()
    messages, *_, tasks = re.findall(r"```python[^\n]*\n(.*?)```", readme, re.DOTALL)
    if application == "messages":
        source = messages.partition("if __name__")[0]
        source = _replace(source, '"sqlite:///shop.db"', 'os.environ["DATABASE_URL"]')
        source = _replace(source, '"sqlite:///broker.db"', 'os.environ["BROKER_URL"]')
        call = "app.put(session, OrderPlaced(name, 990))"
    else:
        source = _replace(tasks.partition("send_welcome.defer")[0], "...", "print(email)")
        if own_engine:
            source = _ENGINE + source
        else:
            source = _replace(source, "from_engine(engine)", 'from_url(os.environ["DATABASE_URL"])')
        call = "send_welcome.defer(session, email=name)"
    return f"import os\n{source}\ndef submit(session, name):\n    {call}\n"


def _replace(source, old, new):
    assert old in source, f"the README no longer has {old}"
    return source.replace(old, new)


def get(url):
    """Return the response, or None if nothing listens yet."""
    with suppress(httpx.ConnectError):
        return httpx.get(url, timeout=_DEADLINE, trust_env=False)


class Deployment:
    """One application in a folder; `volume` is the only other place that it may write to."""

    def __init__(self, application, root, site):
        self.application = application
        self.folder = root / "app"
        self.volume = root / "volume"
        self.user = {}
        self.environ = {
            "PATH": os.environ["PATH"],
            "HOME": "/nonexistent",
            "PYTHONPATH": f"{site}:{self.folder}",
            "PYTHONUNBUFFERED": "1",
            "BROKER_URL": f"sqlite:///{self.volume}/broker.db",
        }
        self._output = root / "output"
        self._processes = []
        self._submitted = []
        self.folder.mkdir()
        self.volume.mkdir()
        self.volume.chmod(0o777)
        (self.folder / "shop.py").write_text(source_of(application))
        (self.folder / "web.py").write_text((HERE / "web.py").read_text())

    def run(self, *command):
        """Run a command that must succeed, and return all its output."""
        ended = subprocess.run(command, capture_output=True, check=False, **self._options())
        assert ended.returncode == 0, ended.stdout + ended.stderr
        return ended.stdout + ended.stderr

    @contextmanager
    def worker(self, *options):
        """Yield the URL of a ready worker's `/ready`; it must stop cleanly."""
        address = f"127.0.0.1:{free_port()}"
        url = f"http://{address}/ready"
        with self._running(*POSTROOM, "run", "--listen", address, *options) as process:
            self.wait_for_status(url, 200)
            yield url
        assert process.returncode == 0, self.output

    @contextmanager
    def web_server(self, command):
        """Yield the URL of a server, whose command has `{port}`."""
        port = free_port()
        program, *arguments = command.format(port=port, venv=sys.prefix).split()
        with self._running(Path(sys.executable).with_name(program), *arguments):
            self.wait_for_status(f"http://127.0.0.1:{port}/", 200)
            yield f"http://127.0.0.1:{port}"

    def request(self, url, count):
        """Make requests that must all succeed; return the process and session of each."""
        names = [f"job-{len(self._submitted) + number}." for number in range(count)]
        self._submitted += names
        with ThreadPoolExecutor(6) as threads:
            responses = list(threads.map(get, [f"{url}/{name}" for name in names]))
        assert {response.status_code for response in responses} == {200}, self.output
        return {tuple(response.text.split()) for response in responses}

    def assert_all_handled(self, *, may_repeat=False):
        """Wait for the effect of each request; printing is not part of a transaction."""
        self.wait_until(lambda: set(self._handled()) == set(self._submitted))
        assert may_repeat or len(self._handled()) == len(self._submitted)

    def wait_for_status(self, url, status):
        self.wait_until(lambda: (response := get(url)) and response.status_code == status)

    def wait_until(self, holds):
        deadline = time.monotonic() + _DEADLINE
        while not holds():
            assert all(process.poll() is None for process in self._processes), self.output
            assert time.monotonic() < deadline, self.output
            time.sleep(0.2)

    @property
    def output(self):
        return self._output.read_text() + self._output.with_name("errors").read_text()

    def _handled(self):
        return re.findall(r"job-\d+\.", self._output.read_text())

    def _options(self):
        return {"cwd": self.folder, "env": self.environ, "text": True, **self.user}

    @contextmanager
    def _running(self, *command):
        with self._output.open("a") as output, self._output.with_name("errors").open("a") as errors:
            process = subprocess.Popen(
                command, stdout=output, stderr=errors, start_new_session=True, **self._options()
            )
        self._processes.append(process)
        try:
            yield process
            process.terminate()
            process.wait(_DEADLINE)
        finally:
            self._processes.remove(process)
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            process.wait()
