"""A fork server that starts the lab's processes from one preloaded parent.

Forking takes a few milliseconds, so restarts during a storm spend no time on imports. The lab and
the fork server exchange lines of JSON. When the lab exits or is killed, the fork server kills its
children and runs the cleanup manifest.
"""

import ctypes
import json
import os
import select
import signal
import subprocess
import sys
import time
import traceback
from collections.abc import Mapping
from importlib.util import find_spec
from pathlib import Path
from typing import Any

from postroom.lab.brokers import BROKERS, load_backend
from postroom.lab.cleanup import clean_up

_PR_SET_PDEATHSIG = 1
_POLL_INTERVAL = 0.01
_TIMEOUT = 30.0


class ForkServer:
    """The client of the fork server: starts processes and collects their exit codes."""

    def __init__(self, manifest: Path, broker: str) -> None:
        """Start the fork server, which runs this cleanup manifest when the lab exits.

        `broker` is the key in `BROKERS` whose client to preload; empty for none.
        """
        self._process = subprocess.Popen(
            [sys.executable, "-m", "postroom.lab.fork_server", str(manifest), broker],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            start_new_session=True,
        )
        self._unread = b""
        self._started: list[int] = []
        self._exit_codes: dict[int, int] = {}

    def close(self) -> None:
        """Stop the fork server and all remaining processes."""
        for pipe in (self._process.stdin, self._process.stdout):
            if pipe is not None:
                pipe.close()
        self._process.wait(_TIMEOUT)

    def start(self, config: str, stderr: Path) -> int:
        """Start a process with this JSON-encoded `ProcessConfig`; return its PID."""
        if self._process.stdin is None:
            raise RuntimeError("the fork server has no input pipe")
        request = json.dumps({"config": config, "stderr": str(stderr)})
        self._process.stdin.write(request.encode() + b"\n")
        self._process.stdin.flush()
        deadline = time.monotonic() + _TIMEOUT
        while not self._started:
            if time.monotonic() > deadline:
                raise RuntimeError("the fork server does not respond")
            self._read_replies(deadline - time.monotonic())
        return self._started.pop()

    def exit_code(self, pid: int) -> int | None:
        """Return the exit code (the negated signal number if killed), or None while running."""
        self._read_replies(0)
        return self._exit_codes.get(pid)

    def _read_replies(self, timeout: float) -> None:
        pipe = self._process.stdout
        if pipe is None:
            return
        while select.select([pipe], [], [], timeout)[0]:
            new = os.read(pipe.fileno(), 65536)
            if not new:
                raise RuntimeError("the fork server has exited")
            *lines, self._unread = (self._unread + new).split(b"\n")
            for line in lines:
                reply = json.loads(line)
                if "started" in reply:
                    # PIDs are reused: drop the exit code of an earlier process.
                    self._exit_codes.pop(reply["started"], None)
                    self._started.append(reply["started"])
                else:
                    self._exit_codes[reply["ended"]] = reply["code"]
            timeout = 0


def main() -> None:
    """Fork processes on request until the lab closes the pipe, then clean up."""
    # Exit only when the pipe closes, so that a signal sent to both processes cannot skip cleanup.
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.SIG_IGN)
    _preload(sys.argv[2])
    children: set[int] = set()
    unread = b""
    while True:
        if select.select([0], [], [], _POLL_INTERVAL)[0]:
            new = os.read(0, 65536)
            if not new:
                break
            *lines, unread = (unread + new).split(b"\n")
            for line in lines:
                children.add(_fork(json.loads(line)))
        _reap(children)
    for pid in children:
        os.kill(pid, signal.SIGKILL)
    for pid in children:
        os.waitpid(pid, 0)
    clean_up(Path(sys.argv[1]))


def _preload(broker: str) -> None:
    """Preload the modules that the children need, if installed."""
    from postroom.lab.roles.main import run_role  # noqa: F401, PLC0415 - preloaded for the children

    if find_spec("asyncpg") is not None:
        import postroom.lab.databases.postgresql  # noqa: PLC0415 - preloaded
    if find_spec("psycopg") is not None and find_spec("psycopg_pool") is not None:
        import postroom.lab.databases.psycopg  # noqa: PLC0415 - preloaded
    if find_spec("asyncmy") is not None:
        import postroom.lab.databases.mysql  # noqa: PLC0415 - preloaded
    if find_spec("pymysql") is not None:
        import postroom.lab.databases.pymysql  # noqa: F401, PLC0415 - preloaded
    if broker and BROKERS[broker].installed:
        load_backend(broker)


def _fork(request: Mapping[str, Any]) -> int:
    parent = os.getpid()
    pid = os.fork()
    if pid == 0:
        code = 1
        try:
            _run_child(request, parent)
            code = 0
        except BaseException:  # noqa: BLE001 - the child must exit here
            traceback.print_exc()
        finally:
            sys.stderr.flush()
            os._exit(code)
    _reply({"started": pid})
    return pid


def _run_child(request: Mapping[str, Any], parent: int) -> None:
    """Set up the forked child and run its role."""
    if sys.platform == "linux":
        ctypes.CDLL(None, use_errno=True).prctl(_PR_SET_PDEATHSIG, signal.SIGKILL)
    if os.getppid() != parent:
        return
    os.setsid()
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.SIG_DFL)
    stderr = os.open(request["stderr"], os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o644)
    devnull = os.open(os.devnull, os.O_RDONLY)
    os.dup2(devnull, 0)
    os.dup2(stderr, 1)
    os.dup2(stderr, 2)
    from postroom.lab.roles.main import run_role  # noqa: PLC0415 - loaded once, by the parent

    run_role(request["config"])


def _reap(children: set[int]) -> None:
    while children:
        pid, status = os.waitpid(-1, os.WNOHANG)
        if pid == 0:
            return
        children.discard(pid)
        _reply({"ended": pid, "code": os.waitstatus_to_exitcode(status)})


def _reply(reply: Mapping[str, int]) -> None:
    os.write(1, json.dumps(reply).encode() + b"\n")


if __name__ == "__main__":
    main()
