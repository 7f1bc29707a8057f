"""Child processes and servers that run during a measurement."""

import asyncio
import json
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager
from pathlib import Path
from typing import Protocol

from bench.database import Database

TIMEOUT = 60.0
"""Seconds to wait for another process."""


def child_command(database: Database, role: str, *arguments: str) -> Sequence[str]:
    """Return the command that runs a role of `bench.child` on the database."""
    return (sys.executable, "-m", "bench.child", role, json.dumps(database.address), *arguments)


def run_children(
    database: Database, roles: Sequence[Sequence[str]]
) -> AbstractContextManager[None]:
    """Run one process for each role and its arguments during the block."""
    return run_commands([child_command(database, *role) for role in roles])


@contextmanager
def run_commands(commands: Sequence[Sequence[str]]) -> Iterator[None]:
    """Run the commands during the block, then stop them with SIGTERM."""
    running = [subprocess.Popen(command) for command in commands]
    try:
        yield
    finally:
        for process in running:
            process.send_signal(signal.SIGTERM)
        for process in running:
            process.wait(TIMEOUT)


def peak_megabytes(pid: int | str = "self") -> float:
    """Return the peak of a process's resident memory."""
    # Not getrusage: its peak begins with that of the parent at the moment of the fork.
    for line in Path(f"/proc/{pid}/status").read_text("utf-8").splitlines():
        if line.startswith("VmHWM:"):
            return int(line.split()[1]) * 1024 / 1_000_000
    raise RuntimeError("the peak of memory is read from /proc, which only Linux has")


def stop_on_sigterm() -> asyncio.Event:
    """Return what SIGTERM sets."""
    stop = asyncio.Event()
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, stop.set)
    return stop


class Server(Protocol):
    """A server of our own."""

    def start(self) -> None:
        """Start it."""
        ...

    def remove(self) -> None:
        """End it, and remove its files."""
        ...

    @property
    def url(self) -> str:
        """Where it answers."""
        ...


@contextmanager
def serving(address: str, server: Callable[[], Server]) -> Iterator[str]:
    """Yield the address, or that of a server that is started."""
    if "://" in address:
        yield address
        return
    own = server()
    try:
        own.start()
        yield own.url
    finally:
        own.remove()
