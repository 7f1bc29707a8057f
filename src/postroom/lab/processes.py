"""Start, signal and monitor the lab's child processes."""

import asyncio
import os
import signal
import subprocess
import time
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from postroom.lab.fork_server import Nursery
from postroom.lab.journal import Record, Tail
from postroom.lab.roles.config import Brief
from postroom.lab.timeline import Marks

_GLANCE = 0.02


class Actor:
    """One process of the shop, which can be restarted after it exits."""

    def __init__(self, brief: Brief, nursery: Nursery, marks: Marks) -> None:
        """Prepare the process; `start` starts it."""
        self.brief = brief
        self.kills = 0
        """How many times it died from SIGKILL, not counting the final cleanup."""
        self.exit_code: int | None = None
        """The last exit code; None while it runs."""
        self.frozen = False
        self.accidents: list[str] = []
        """Descriptions of unexpected exits."""
        self._marks = marks
        self._nursery = nursery
        self._pid: int | None = None
        self._journal = Tail(brief.places.journals / f"{brief.name}.jsonl")
        self._errors = brief.places.journals / f"{brief.name}.err"

    @property
    def name(self) -> str:
        """The process's name in journals and timelines."""
        return self.brief.name

    @property
    def running(self) -> bool:
        """Whether the process is alive, even if frozen."""
        return self._pid is not None and self.exit_code is None

    def start(self, **changes: object) -> None:
        """Start the process, with these changes to its `Brief`."""
        self.brief = self.brief.but(**changes)
        self.exit_code = None
        self.frozen = False
        self._pid = self._nursery.start(self.brief.to_json(), self._errors)
        self._marks.begin(self.name, "alive")

    def kill(self) -> None:
        """Send SIGKILL."""
        self._send(signal.SIGKILL)

    def terminate(self) -> None:
        """Send SIGTERM."""
        self._send(signal.SIGTERM)

    def freeze(self) -> None:
        """Send SIGSTOP."""
        self._send(signal.SIGSTOP)

    def thaw(self) -> None:
        """Send SIGCONT."""
        self._send(signal.SIGCONT)

    def look(self, *, tidying: bool = False) -> None:
        """Poll whether the process has exited or is frozen."""
        if self._pid is None or self.exit_code is not None:
            return
        code = self._nursery.exit_code(self._pid)
        if code is None:
            self._look_at_state(self._pid)
            return
        self.exit_code = code
        self._marks.end(self.name, "frozen")
        self._marks.end(self.name, "alive")
        if tidying:
            return
        if code == -signal.SIGKILL:
            self.kills += 1
            self._marks.point(self.name, "killed")
        elif code != 0 and not (code == -signal.SIGTERM and not self.said_now("ready")):
            self.accidents.append(
                f"{self.name} exited unexpectedly with code {code}: {self.complaint()}"
            )

    def said(self, event: str = "") -> Sequence[Record]:
        """Return its journal records across all restarts, optionally of one event only."""
        return [line for line in self._journal.records() if not event or line["event"] == event]

    def said_now(self, event: str) -> Sequence[Record]:
        """Return its journal records of this event since the last start."""
        return [line for line in self.said(event) if line["pid"] == self._pid]

    def complaints(self) -> str:
        """Return its standard error output across all restarts."""
        try:
            return self._errors.read_text(errors="replace")
        except FileNotFoundError:
            return ""

    def complaint(self) -> str:
        """Return the last line that it wrote to its standard error."""
        told = [line.strip(" |+-") for line in self.complaints().splitlines()]
        return next((line for line in reversed(told) if line), "")

    def _send(self, number: int) -> None:
        self.look()
        if self._pid is not None and self.running:
            # It may have exited since the poll.
            with suppress(ProcessLookupError):
                os.kill(self._pid, number)

    def _look_at_state(self, pid: int) -> None:
        stopped = _is_stopped(pid)
        if stopped and not self.frozen:
            self._marks.begin(self.name, "frozen")
        elif self.frozen and not stopped:
            self._marks.end(self.name, "frozen")
        self.frozen = stopped


def _is_stopped(pid: int) -> bool:
    try:
        stat = Path(f"/proc/{pid}/stat").read_text()
    except OSError:
        return _is_stopped_elsewhere(pid)
    return stat.rpartition(")")[2].split()[0] == "T"


def _is_stopped_elsewhere(pid: int) -> bool:
    state = subprocess.run(
        ["ps", "-o", "state=", "-p", str(pid)],  # noqa: S607
        capture_output=True,
        check=False,
        text=True,
    )
    return state.stdout.strip().startswith("T")


async def end(actors: Sequence[Actor], *, patience: float = 3) -> None:
    """Send SIGTERM to every process, and wait up to `patience` seconds for them to exit."""
    for actor in actors:
        actor.look(tidying=True)
        actor.thaw()
        actor.terminate()
    until = time.monotonic() + patience
    while time.monotonic() < until:
        for actor in actors:
            actor.look(tidying=True)
        if not any(actor.running for actor in actors):
            return
        await asyncio.sleep(_GLANCE)


def kill(actors: Sequence[Actor], *, patience: float = 3) -> None:
    """Send SIGKILL to every running process, and wait up to `patience` seconds."""
    for actor in actors:
        actor.kill()
    until = time.monotonic() + patience
    while any(actor.running for actor in actors) and time.monotonic() < until:
        time.sleep(_GLANCE)
        for actor in actors:
            actor.look(tidying=True)
