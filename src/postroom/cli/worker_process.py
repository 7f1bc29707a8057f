"""Run this command again as a worker process, which reports its health and ends with its parent."""

import asyncio
import json
import os
import select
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

from postroom._internal.tasks import wait_at_most
from postroom.cli import windows
from postroom.cli.exit_codes import InvalidUsage
from postroom.observe.health import Health, Report
from postroom.process import programs, signals

if sys.platform == "win32":
    Process = windows.Process
else:
    Process = asyncio.subprocess.Process

_VARIABLE = "_POSTROOM_WORKER"
"""Marks a worker; its value is the arguments of `Parent` as JSON."""
_INTERVAL = 0.25
"""Seconds between two heartbeats."""
_NOT_READY_AFTER = 5.0
_NOT_LIVE_AFTER = 30.0
"""Seconds without a heartbeat."""
_MAX_HEARTBEAT = 2**26
"""In bytes; a heartbeat lists every outbox."""
_KILL_MARGIN = 2.0
"""Seconds by which a replaced worker may miss its deadline."""
_PR_SET_PDEATHSIG = 1


def is_command_line() -> bool:
    """Return whether this process is the command, and not another program that calls it."""
    program = Path(sys.argv[0])
    name = program.parent.name if program.stem == "__main__" else program.stem
    # As in `manage.py postroom` and `flask --app shop postroom`.
    return "postroom" in (name, *sys.argv[1 : None if name == "flask" else 2])


class Launcher:
    """Starts workers. Create it before the application's import can change the environment."""

    def __init__(self, arguments: Sequence[str]) -> None:
        """Take the arguments of the workers' interpreter."""
        self.arguments = arguments
        self.environ = dict(os.environ)
        self.directory = Path.cwd()
        self.inherited_children = programs.of_process()
        """As after `proxy & exec postroom run` in a shell."""

    @classmethod
    def repeating(cls, argument: str) -> Self:
        """Repeat this process's command line, if that has the `argument` that asks for workers."""
        if all(word.partition("=")[0] != argument for word in sys.orig_argv):
            reason = f"`{argument}` repeats the command line of this process, which is another one"
            raise InvalidUsage(reason, fix="run it from a shell or as a subprocess")
        return cls(sys.orig_argv[1:])

    @asynccontextmanager
    async def started(
        self, *, inherited: Sequence[int] = (), **options: object
    ) -> AsyncIterator[WorkerProcess]:
        """Run a worker with these file descriptors and options; kill it when the block ends."""
        parent_end, worker_end = socket.socketpair()
        reader, writer = await asyncio.open_connection(sock=parent_end, limit=_MAX_HEARTBEAT)
        # Requests have a socket of their own, because any thread of the worker may write one.
        parent_requests, worker_requests = socket.socketpair()
        requests, requests_writer = await asyncio.open_connection(sock=parent_requests)
        try:
            with worker_end, worker_requests:
                descriptors = [worker_end.fileno(), worker_requests.fileno()]
                parent = json.dumps([os.getpid(), descriptors[0], options, descriptors[1]])
                process = await self._start(parent, [*descriptors, *inherited])
            worker = WorkerProcess(process, requests_writer)
            readers = [
                asyncio.create_task(worker.read_heartbeats(reader)),
                asyncio.create_task(worker.read_requests(requests)),
            ]
            try:
                yield worker
            finally:
                worker.kill()
                await process.wait()
                # A process that a handler has forked may keep the socket open.
                await asyncio.wait(readers, timeout=_INTERVAL)
                for reading in readers:
                    reading.cancel()
        finally:
            writer.close()
            requests_writer.close()

    async def _start(self, parent: str, sockets: Sequence[int]) -> Process:
        command = [sys.executable, *self.arguments]
        environ = {**self.environ, _VARIABLE: parent}
        if sys.platform == "win32":
            return Process(command, self.directory, environ, sockets)
        return await asyncio.create_subprocess_exec(
            *command, cwd=self.directory, env=environ, pass_fds=sockets
        )


async def _lines(reader: asyncio.StreamReader) -> AsyncIterator[bytes]:
    with suppress(ConnectionError):  # Windows resets the sockets of a process that ends
        while (line := await reader.readline()).endswith(b"\n"):
            yield line


class WorkerProcess:
    """A worker process, as its parent sees it."""

    def __init__(self, process: Process, requests: asyncio.StreamWriter) -> None:
        self.process = process
        self._requests = requests
        self.counts: Mapping[str, int] = {}
        self.last_report: Report | None = None
        self.was_ready = False
        self.health_url: str | None = None
        self.is_replaced = asyncio.Event()
        """Set once it has asked for its replacement, and so takes no new work."""
        self._reported_at = 0.0

    async def read_heartbeats(self, reader: asyncio.StreamReader) -> None:
        """Keep the latest health and counts, until the worker closes its socket."""
        async for line in _lines(reader):
            report, self.counts = json.loads(line)
            self.last_report, self._reported_at = Report(**report), time.monotonic()
            self.was_ready |= self.last_report.ready

    async def read_requests(self, reader: asyncio.StreamReader) -> None:
        """Note its URL and its requests for a replacement; kill it if it misses their deadline."""
        async for line in _lines(reader):
            request = json.loads(line)
            if "health_url" in request:
                self.health_url = request["health_url"]
                continue
            self.is_replaced.set()
            if (timeout := request["exits_within"]) is not None:
                # Its own timer needs the GIL, which the thread that hangs may hold.
                loop = asyncio.get_running_loop()
                loop.call_later(timeout + _KILL_MARGIN, self.kill)

    def report(self) -> Report:
        """Return its health; the part `process` has what it cannot report itself."""
        report, silence = self.last_report, time.monotonic() - self._reported_at
        if self.is_replaced.is_set():
            return Report(parts={"process": ("is being replaced",)}, stopping=False, live=True)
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

    def kill(self) -> None:
        """End it at once, unless it has ended."""
        if sys.platform == "win32":
            self.process.kill()
        else:
            self.send_signal(signal.SIGKILL)

    def _terminate(self) -> None:
        if sys.platform != "win32":
            self.send_signal(signal.SIGTERM)
        elif not self._requests.is_closing():
            self._requests.write(b"\n")  # there, SIGTERM from another process cannot be handled

    def send_signal(self, number: int) -> None:
        """Do nothing if it has ended."""
        if self.process.returncode is None:
            with suppress(
                ProcessLookupError
            ):  # `Process.send_signal` may reap it before asyncio does
                os.kill(self.process.pid, number)

    async def stop(self, timeout: float | None) -> None:
        """Request a graceful stop, and wait for it for at most `timeout` seconds."""
        # Ctrl-C and systemd signal the workers too, and a late second signal would kill them.
        is_stopping = self.last_report is not None and self.last_report.stopping
        if self.is_replaced.is_set() or not is_stopping:
            self._terminate()
        if sys.platform != "win32":
            self.send_signal(signal.SIGCONT)
        await wait_at_most(self.process.wait(), timeout)


class Parent:
    """The process that has started this worker."""

    def __init__(
        self, pid: int, descriptor: int, options: Mapping[str, Any], requests: int
    ) -> None:
        """Make this process die with the parent."""
        self.options = options
        self._socket = _inherited_socket(descriptor)
        self._requests = _inherited_socket(requests)
        _die_with_parent()
        threading.Thread(
            target=self._watch, args=(pid,), name="postroom-parent-watch", daemon=True
        ).start()

    def _watch(self, pid: int) -> None:
        """Die when the parent ends; a graceful stop would wait for a handler that hangs."""
        if sys.platform == "win32":
            with suppress(OSError):  # the parent's end has closed
                while _is_running(pid):
                    readable, _, _ = select.select([self._requests], [], [], _INTERVAL)
                    if readable:
                        if not self._requests.recv(1):
                            break
                        signals.deliver(signal.SIGTERM)
            os._exit(1)
        else:
            while os.getppid() == pid:
                time.sleep(_INTERVAL)
            os.kill(os.getpid(), signal.SIGKILL)

    @classmethod
    def of_this_process(cls) -> Self | None:
        """Return the parent if this is a worker; its own subprocesses are not."""
        arguments = os.environ.pop(_VARIABLE, None)
        return None if arguments is None else cls(*json.loads(arguments))

    @property
    def is_full(self) -> bool:
        """Whether a replacement would have to wait, because all predecessors are still running."""
        predecessors = self.options.get("waits_for", [])
        return bool(predecessors) and all(map(_is_running, predecessors))

    def has_standby(self) -> bool:
        """Return whether the supervisor would start a replacement at once."""
        return bool(self.options.get("overlap")) and not self.is_full

    def announce_replacement(self, timeout: float | None) -> None:
        """Ask for a new worker, and to be killed after `timeout` seconds; call it in any thread."""
        self._send(exits_within=timeout)

    def announce_health(self, url: str) -> None:
        """Tell the parent where this worker serves its health and metrics."""
        self._send(health_url=url)

    def _send(self, **request: object) -> None:
        with suppress(OSError):  # the parent has ended, and so will this process
            self._requests.sendall(json.dumps(request).encode() + b"\n")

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


def _inherited_socket(descriptor: int) -> socket.socket:
    if sys.platform == "win32":
        inherited = windows.shared_socket(descriptor)
    else:
        inherited = socket.socket(fileno=descriptor)
    inherited.set_inheritable(False)
    inherited.settimeout(None)  # the application may have set a default
    return inherited


def _is_running(pid: int) -> bool:
    import psutil  # noqa: PLC0415 - slow to import

    return psutil.pid_exists(pid)


def _die_with_parent() -> None:
    """Unlike a thread, the kernel also ends a process that is frozen or holds the GIL."""
    if sys.platform == "linux":
        with suppress(ImportError, OSError):
            import ctypes  # noqa: PLC0415 - missing in some builds of Python

            ctypes.CDLL(None).prctl(_PR_SET_PDEATHSIG, ctypes.c_ulong(signal.SIGKILL))
