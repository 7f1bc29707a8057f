"""A base class for servers that keep their files in one folder."""

import os
import shutil
import signal
import subprocess
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

import psutil

from postroom.lab.servers.postgresql import new_home

PID_FILE = "pid"
"""The PID file, relative to the server's folder."""
_TIMEOUT = 60.0
_POLL_INTERVAL = 0.02
_OUTPUT = "output"
_STOPPED_STATES = {psutil.STATUS_STOPPED, psutil.STATUS_ZOMBIE, psutil.STATUS_DEAD}


class ServerProcess:
    """Stops, freezes and removes a server."""

    def __init__(self, name: str, home: Path | None) -> None:
        """`home` is an empty folder; if None, one is created at the first start."""
        self._name = name
        self._home = home
        self._process: subprocess.Popen[bytes] | None = None

    def stop(self, *, how: signal.Signals = signal.SIGTERM) -> None:
        """Stop the server, keeping its data. SIGTERM is a clean shutdown, SIGKILL a crash."""
        process, self._process = self._process, None
        if process is None:
            return
        process.send_signal(how)
        if how is not signal.SIGKILL:
            process.send_signal(signal.SIGCONT)  # a frozen process cannot handle the signal
        try:
            process.wait(_TIMEOUT)
        except subprocess.TimeoutExpired:
            process.kill()
            process.wait()

    def kill(self) -> None:
        """Kill the server with SIGKILL."""
        self.stop(how=signal.SIGKILL)

    def flush(self) -> None:
        """Do nothing: confirmed data already survives a kill."""

    def signal(self, number: signal.Signals) -> None:
        """Send the server a signal: SIGSTOP freezes it."""
        if self._process is None:
            raise LookupError("the server is not running")
        send(self._process.pid, number)

    def remove(self) -> None:
        """Kill the server and delete its files."""
        self.kill()
        if self._home is not None:
            shutil.rmtree(self._home, ignore_errors=True)
            self._home = None

    def _folder(self) -> Path:
        """Return the server's folder, creating it if necessary."""
        if self._home is None:
            self._home = new_home(self._name.lower())
        return self._home

    def _spawn(self, command: Sequence[str], **options: Any) -> subprocess.Popen[bytes]:
        """Start a process whose output is kept in the folder."""
        with (self._folder() / _OUTPUT).open("ab") as output:
            return subprocess.Popen(
                command,
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                cwd="/",
                start_new_session=True,
                **options,
            )

    def _serve(self, command: Sequence[str]) -> None:
        """Start the server process and write its PID file."""
        self._process = self._spawn(command)
        (self._folder() / PID_FILE).write_text(str(self._process.pid))

    def _wait(self, answers: Callable[[], bool]) -> None:
        """Poll until `answers` is true. Raises RuntimeError with the output on failure."""
        deadline = time.monotonic() + _TIMEOUT
        while time.monotonic() < deadline:
            if self._process is None or self._process.poll() is not None:
                break
            if answers():
                return
            time.sleep(_POLL_INTERVAL)
        self.kill()
        raise RuntimeError(f"{self._name} did not start:\n{self._output()}")

    def _output(self) -> str:
        """Return the last part of the server's output."""
        output = self._folder() / _OUTPUT
        return output.read_text(errors="replace")[-3000:] if output.exists() else ""


def send(group: int, number: signal.Signals) -> None:
    """Send a signal to a process group; after SIGSTOP, wait until all its threads have stopped.

    Threads stop one by one, and the last may still answer requests. Only Linux shows their states.
    """
    os.killpg(group, number)
    deadline = time.monotonic() + _TIMEOUT
    while number is signal.SIGSTOP and not _STOPPED_STATES.issuperset(_states(group)):
        if time.monotonic() > deadline:
            raise RuntimeError(f"the processes of group {group} did not stop")
        time.sleep(_POLL_INTERVAL)


def _states(group: int) -> Iterator[str]:
    """Return the state of every thread of a process group."""
    threads: list[int] = []
    for pid in psutil.pids() if psutil.LINUX else ():
        with suppress(OSError, psutil.Error):  # the process has exited
            if os.getpgid(pid) == group:
                threads += (thread.id for thread in psutil.Process(pid).threads())
    for thread_id in threads:
        with suppress(psutil.Error):  # the thread has exited
            yield psutil.Process(thread_id).status()
