"""Run this command again as a worker process, which reports its health and ends with its parent."""

import asyncio
import json
import os
import signal
import socket
import sys
import threading
import time
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from dataclasses import asdict, replace
from pathlib import Path
from typing import Any, Self

from postroom.cli.exit_codes import InvalidUsage
from postroom.observe.health import Health, Report

_VARIABLE = "_POSTROOM_WORKER"
"""Marks a worker; its value is the arguments of `Parent` as JSON."""
_INTERVAL = 0.25
"""Seconds between two heartbeats."""
_NOT_READY_AFTER = 5.0
_NOT_LIVE_AFTER = 30.0
"""Seconds without a heartbeat."""
_MAX_HEARTBEAT = 2**26
"""In bytes; a heartbeat lists every outbox."""
_PR_SET_PDEATHSIG = 1


class Launcher:
    """Starts workers. Create it before the application's import can change the environment."""

    def __init__(self, argument: str) -> None:
        """Refuse unless this process's command line has the `argument` that asks for workers."""
        if os.name != "posix":
            fix = "use `postroom run`, once for each process"
            raise InvalidUsage(f"`{argument}` needs Linux or macOS", fix=fix)
        if all(word.partition("=")[0] != argument for word in sys.orig_argv):
            reason = f"`{argument}` repeats the command line of this process, which is another one"
            raise InvalidUsage(reason, fix="run it from a shell or as a subprocess")
        self.environ = dict(os.environ)
        self._directory = Path.cwd()

    @asynccontextmanager
    async def started(
        self, *, inherited: Sequence[int] = (), **options: object
    ) -> AsyncIterator["Worker"]:
        """Run a worker with these file descriptors and options; kill it when the block ends."""
        parent_end, worker_end = socket.socketpair()
        reader, writer = await asyncio.open_connection(sock=parent_end, limit=_MAX_HEARTBEAT)
        try:
            with worker_end:
                parent = json.dumps([os.getpid(), worker_end.fileno(), options])
                process = await asyncio.create_subprocess_exec(
                    sys.executable,
                    *sys.orig_argv[1:],
                    cwd=self._directory,
                    env={**self.environ, _VARIABLE: parent},
                    pass_fds=[worker_end.fileno(), *inherited],
                )
            worker = Worker(process)
            reading = asyncio.create_task(worker.read_heartbeats(reader))
            try:
                yield worker
            finally:
                worker.send(signal.SIGKILL)
                await process.wait()
                # A process that a handler has forked may keep the socket open.
                await asyncio.wait((reading,), timeout=_INTERVAL)
                reading.cancel()
        finally:
            writer.close()


class Worker:
    """A worker process, as its parent sees it."""

    def __init__(self, process: asyncio.subprocess.Process) -> None:
        self.process = process
        self.counts: Mapping[str, int] = {}
        self.last_report: Report | None = None
        self.was_ready = False
        self._reported_at = 0.0

    async def read_heartbeats(self, reader: asyncio.StreamReader) -> None:
        """Keep the latest health and counts, until the worker closes its socket."""
        while (line := await reader.readline()).endswith(b"\n"):
            report, self.counts = json.loads(line)
            self.last_report, self._reported_at = Report(**report), time.monotonic()
            self.was_ready |= self.last_report.ready

    def report(self) -> Report:
        """Return its health; the part `process` has what it cannot report itself."""
        report, silence = self.last_report, time.monotonic() - self._reported_at
        if self.process.returncode is not None:
            return Report(parts={"process": (self.outcome(),)}, stopping=False, live=True)
        if report is None:
            return Report(parts={"process": ("is starting",)}, stopping=False, live=True)
        if silence > _NOT_READY_AFTER:
            reason = f"is frozen, or its event loop is blocked: no heartbeat for {silence:.0f} s"
            return replace(report, parts={"process": (reason,)}, live=silence < _NOT_LIVE_AFTER)
        if report.stopping or not report.parts:
            state = "is stopping" if report.stopping else "is starting"
            return replace(report, parts={**report.parts, "process": (state,)})
        return report

    def outcome(self) -> str:
        """Describe how it has ended."""
        code = self.process.returncode or 0
        return f"was killed by signal {-code}" if code < 0 else f"exited with code {code}"

    def send(self, number: int) -> None:
        """Send it a signal, unless it has ended."""
        if self.process.returncode is None:
            with suppress(ProcessLookupError):  # `send_signal` may reap it before asyncio does
                os.kill(self.process.pid, number)

    async def stop(self, timeout: float | None) -> None:
        """Request a graceful stop, and wait for it for at most `timeout` seconds."""
        # Ctrl-C and systemd signal the workers too, and a late second signal would kill them.
        if self.last_report is None or not self.last_report.stopping:
            self.send(signal.SIGTERM)
        self.send(signal.SIGCONT)
        with suppress(TimeoutError):
            await asyncio.wait_for(self.process.wait(), timeout)


class Parent:
    """The process that has started this worker."""

    def __init__(self, pid: int, descriptor: int, options: Mapping[str, Any]) -> None:
        """Make this process die with the parent."""
        self.options = options
        self._socket = socket.socket(fileno=descriptor)
        self._socket.set_inheritable(False)
        _die_with(pid)

    @classmethod
    def of_this_process(cls) -> Self | None:
        """Return the parent if this is a worker; its own subprocesses are not."""
        arguments = os.environ.pop(_VARIABLE, None)
        return None if arguments is None else cls(*json.loads(arguments))

    @asynccontextmanager
    async def reporting(
        self, health: Health, counts: Callable[[], Mapping[str, int]]
    ) -> AsyncIterator[None]:
        """Send heartbeats from the event loop, so that they stop while it is blocked."""
        _, writer = await asyncio.open_connection(sock=self._socket)

        def send() -> None:
            if not writer.is_closing() and not writer.transport.get_write_buffer_size():
                writer.write(json.dumps([asdict(health.report()), counts()]).encode() + b"\n")

        async def repeat() -> None:
            while True:
                send()
                await asyncio.sleep(_INTERVAL)

        sending = asyncio.create_task(repeat(), name="heartbeats")
        try:
            yield
        finally:
            sending.cancel()
            send()
            writer.close()


def _die_with(parent: int) -> None:
    """Get SIGKILL when the parent ends; a graceful stop would wait for a handler that hangs."""
    if sys.platform == "linux":  # unlike the thread, this works while frozen or holding the GIL
        with suppress(ImportError, OSError):
            import ctypes  # noqa: PLC0415 - missing in some builds of Python

            ctypes.CDLL(None).prctl(_PR_SET_PDEATHSIG, ctypes.c_ulong(signal.SIGKILL))

    def watch() -> None:
        while os.getppid() == parent:
            time.sleep(_INTERVAL)
        os.kill(os.getpid(), signal.SIGKILL)

    threading.Thread(target=watch, name="postroom-parent-watch", daemon=True).start()
