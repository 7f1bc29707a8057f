"""A long-running command as a process, with its output in a file."""

import json
import os
import re
import signal
import subprocess
import sys
import time
from contextlib import closing, contextmanager, suppress
from http.client import HTTPConnection
from uuid import uuid4

import psutil


class Service:
    def __init__(self, process, log):
        self.process, self._log = process, log

    @property
    def output(self):
        return self._log.read_text()

    def until(self, condition, within=120):
        deadline = time.monotonic() + within
        while not (result := condition()):
            assert time.monotonic() < deadline, self.output[-6000:]
            time.sleep(0.02)
        return result

    def printed(self, pattern):
        return self.until(lambda: re.search(pattern, self.output))

    def get(self, path, **headers):
        port = int(self.printed(r"(?:health|console): http://127.0.0.1:(\d+)")[1])
        with closing(HTTPConnection("127.0.0.1", port, timeout=60)) as connection:
            connection.request("GET", path, headers=headers)
            response = connection.getresponse()
            return response.status, response.read().decode()

    def ready_workers(self, *, without=None):
        """Wait until all workers are ready, and none has this pid; return their pids."""

        def pids():
            status, body = self.get("/ready")
            parts = " ".join(json.loads(body)["parts"])
            listed = sorted(set(map(int, re.findall(r"pid (\d+)", parts))))
            return status == 200 and without not in listed and listed

        return self.until(pids)

    def kill(self):
        """Kill only the parent, and wait until its children have ended; return their number."""
        self.process.send_signal(signal.SIGSTOP)  # so that it starts no other child
        children = psutil.Process(self.process.pid).children()
        self.process.kill()
        self.process.wait()
        self.until(lambda: not any(map(_is_alive, children)))
        return len(children)

    def stop(self):
        self.process.terminate()
        return self.process.wait(120)


def _is_alive(process):
    with suppress(psutil.NoSuchProcess):
        return process.status() != psutil.STATUS_ZOMBIE
    return False


@contextmanager
def service(shop, command, program=("-m", "postroom"), **environ):
    log = shop.path / f"{uuid4().hex}.log"
    with log.open("a") as file:
        process = subprocess.Popen(
            [sys.executable, *program, *command.split()],
            cwd=shop.path,
            env={**shop.environ, "TMPDIR": str(shop.path), "COLUMNS": "1000", **environ},
            stdout=file,
            stderr=file,
            start_new_session=True,
        )
    try:
        yield Service(process, log)
    finally:
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        process.wait()
