"""Start, signal and monitor the lab's child processes."""

import asyncio
import os
import signal
import time
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Any

import psutil

from postroom.lab.fork_server import ForkServer
from postroom.lab.journal import JournalReader, Record
from postroom.lab.roles.config import ProcessConfig
from postroom.lab.timeline import Timeline

_POLL_INTERVAL = 0.02


class Process:
    """One process of the shop, which can be restarted after it exits."""

    def __init__(self, config: ProcessConfig, fork_server: ForkServer, timeline: Timeline) -> None:
        """Prepare the process; `start` starts it."""
        self.config = config
        self.kills = 0
        """How many times it died from SIGKILL, not counting the final cleanup."""
        self.exit_code: int | None = None
        """The last exit code; None while it runs."""
        self.frozen = False
        self.unexpected_exits: list[str] = []
        """Descriptions of unexpected exits."""
        self._timeline = timeline
        self._fork_server = fork_server
        self._pid: int | None = None
        self._journal = JournalReader(config.env.journals / f"{config.name}.jsonl")
        self._stderr = config.env.journals / f"{config.name}.err"

    @property
    def name(self) -> str:
        """The process's name in journals and timelines."""
        return self.config.name

    @property
    def running(self) -> bool:
        """Whether the process is alive, even if frozen."""
        return self._pid is not None and self.exit_code is None

    def start(self, **changes: Any) -> None:
        """Start the process, with these changes to its `ProcessConfig`."""
        self.config = replace(self.config, **changes)
        self.exit_code = None
        self.frozen = False
        self._pid = self._fork_server.start(self.config.to_json(), self._stderr)
        self._timeline.begin(self.name, "alive")

    def kill(self) -> None:
        """Send SIGKILL."""
        self._send(signal.SIGKILL)

    def terminate(self) -> None:
        """Send SIGTERM."""
        self._send(signal.SIGTERM)

    def freeze(self) -> None:
        """Send SIGSTOP."""
        self._send(signal.SIGSTOP)

    def resume(self) -> None:
        """Send SIGCONT."""
        self._send(signal.SIGCONT)

    def poll(self, *, in_cleanup: bool = False) -> None:
        """Poll whether the process has exited or is frozen."""
        if self._pid is None or self.exit_code is not None:
            return
        code = self._fork_server.exit_code(self._pid)
        if code is None:
            self._poll_frozen(self._pid)
            return
        self.exit_code = code
        self._timeline.end(self.name, "frozen")
        self._timeline.end(self.name, "alive")
        if in_cleanup:
            return
        if code == -signal.SIGKILL:
            self.kills += 1
            self._timeline.instant(self.name, "killed")
        elif code != 0 and not (code == -signal.SIGTERM and not self.logged_since_start("ready")):
            self.unexpected_exits.append(
                f"{self.name} exited unexpectedly with code {code}: {self.last_error()}"
            )

    def logged(self, event: str = "") -> Sequence[Record]:
        """Return its journal records across all restarts, optionally of one event only."""
        return [line for line in self._journal.records() if not event or line["event"] == event]

    def logged_since_start(self, event: str) -> Sequence[Record]:
        """Return its journal records of this event since the last start."""
        return [line for line in self.logged(event) if line["pid"] == self._pid]

    def stderr(self) -> str:
        """Return its standard error output across all restarts."""
        try:
            return self._stderr.read_text(errors="replace")
        except FileNotFoundError:
            return ""

    def last_error(self) -> str:
        """Return the last line that it wrote to its standard error."""
        lines = [line.strip(" |+-") for line in self.stderr().splitlines()]
        return next((line for line in reversed(lines) if line), "")

    def _send(self, number: int) -> None:
        self.poll()
        if self._pid is not None and self.running:
            # It may have exited since the poll.
            with suppress(ProcessLookupError):
                os.kill(self._pid, number)

    def _poll_frozen(self, pid: int) -> None:
        stopped = _is_stopped(pid)
        if stopped and not self.frozen:
            self._timeline.begin(self.name, "frozen")
        elif self.frozen and not stopped:
            self._timeline.end(self.name, "frozen")
        self.frozen = stopped


def _is_stopped(pid: int) -> bool:
    try:
        return psutil.Process(pid).status() == psutil.STATUS_STOPPED
    except psutil.NoSuchProcess:
        return False


async def terminate_all(processes: Sequence[Process], *, timeout: float = 3) -> None:
    """Send SIGTERM to every process, and wait up to `timeout` seconds for them to exit."""
    for process in processes:
        process.poll(in_cleanup=True)
        process.resume()
        process.terminate()
    deadline = time.monotonic() + timeout
    while time.monotonic() < deadline:
        for process in processes:
            process.poll(in_cleanup=True)
        if not any(process.running for process in processes):
            return
        await asyncio.sleep(_POLL_INTERVAL)


def kill_all(processes: Sequence[Process], *, timeout: float = 3) -> None:
    """Send SIGKILL to every running process, and wait up to `timeout` seconds."""
    for process in processes:
        process.kill()
    deadline = time.monotonic() + timeout
    while any(process.running for process in processes) and time.monotonic() < deadline:
        time.sleep(_POLL_INTERVAL)
        for process in processes:
            process.poll(in_cleanup=True)
