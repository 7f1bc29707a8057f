"""Supervise the only worker of a plain `run` whose handlers have a time limit.

Without a supervisor, a stuck thread would end the process, and with it the relay.

Only the application's import shows the time limits, and Django and Flask import it before the
command starts. So the command then executes a new interpreter, under the same process id, that
imports no application. That ends the threads, sockets and locks of the first import. On Windows,
which has no `exec`, the supervisor keeps its import.

The supervisor answers `/ready` and `/live`. It passes on to the worker `/health`, `/metrics` and
the signals that the application handles.
"""

import asyncio
import json
import os
import signal
import sys
from collections.abc import Sequence
from contextlib import AsyncExitStack, closing
from dataclasses import asdict, dataclass
from datetime import timedelta
from functools import partial
from http.client import HTTPConnection, HTTPException
from typing import Any, Self

from postroom.cli.outboxes import Results
from postroom.cli.run_summary import finish
from postroom.cli.runtime import (
    announce_health,
    logging_to_stderr,
    run,
    stopped_by_signals,
    suggesting_free_port,
)
from postroom.cli.supervisor import Supervisor
from postroom.cli.worker_process import Launcher
from postroom.observe.health import Health
from postroom.observe.probe_server import Response, json_response, served
from postroom.process import programs
from postroom.settings import LogOptions, Settings

_VARIABLE = "_POSTROOM_SUPERVISOR"
"""Marks the supervisor; its value is a `SingleWorker` as JSON."""
_FORWARDED = [kind for kind in signal.Signals if kind.name in {"SIGHUP", "SIGUSR1", "SIGUSR2"}]
_ANSWER_WITHIN = 9.0
"""Seconds for the worker to start and answer; Prometheus waits for ten."""
_EXIT_WITHIN = 3.0
"""Seconds for the programs of the first import to exit."""


@dataclass(frozen=True, slots=True, kw_only=True)
class SingleWorker:
    """All that the supervisor knows of the application and the command."""

    consumers: Sequence[str]
    grace: float | None
    log: dict[str, Any]
    overlap: bool
    address: str | None
    as_json: bool
    signals: Sequence[int]

    @classmethod
    def of_this_process(cls) -> Self | None:
        """Return what `hand_over` has passed, if this process is the supervisor."""
        fields = os.environ.pop(_VARIABLE, None)
        return None if fields is None else cls(**json.loads(fields))

    def hand_over(self, launcher: Launcher) -> None:
        """Replace this process with the supervisor; its arguments are those of the worker."""
        if sys.platform == "win32":
            self.supervise(launcher)
            return
        # Child processes and an alarm would outlast the `exec`.
        signal.alarm(0)
        programs.terminate(programs.of_process() - launcher.inherited_children, _EXIT_WITHIN)
        sys.stdout.flush()
        os.chdir(launcher.directory)
        command = [sys.executable, "-P", "-m", "postroom", "run", "--", *launcher.arguments]
        environ = {**launcher.environ, _VARIABLE: json.dumps(asdict(self))}
        os.execve(sys.executable, command, environ)  # noqa: S606

    def supervise(self, launcher: Launcher) -> None:
        """Keep the worker running until a stop signal arrives, and print the summary."""
        with logging_to_stderr(Settings(log=LogOptions(**self.log))):
            counts = run(self._supervise(launcher))
        finish({"consumers": self.consumers, **counts}, Results(), as_json=self.as_json)

    async def _supervise(self, launcher: Launcher) -> dict[str, int]:
        stop, health = asyncio.Event(), Health()
        grace = None if self.grace is None else timedelta(seconds=self.grace)
        supervisor = Supervisor(launcher, stop, grace, health, overlap=self.overlap)
        for number in self.signals:
            signal.signal(number, supervisor.forward)
        async with AsyncExitStack() as stack:
            stack.enter_context(stopped_by_signals(stop))
            if self.address is not None:
                pages = {
                    path: partial(_ask_worker, supervisor, health, path)
                    for path in ("/health", "/metrics")
                }
                server = served(self.address, {**pages, **health.routes()})
                with suggesting_free_port():
                    announce_health(await stack.enter_async_context(server))
            await supervisor.run(1)
        return supervisor.counts


def handled_signals() -> list[int]:
    """Return the signals for which the application's import has installed a handler."""
    return [kind for kind in _FORWARDED if callable(signal.getsignal(kind))]


async def _ask_worker(supervisor: Supervisor, health: Health, path: str) -> Response:
    """Return the worker's answer, or 503 with the reason why it gives none."""
    try:
        async with asyncio.timeout(_ANSWER_WITHIN):
            while (url := supervisor.health_url()) is None:  # noqa: ASYNC110 - a worker starts
                await asyncio.sleep(0.1)
            response = await asyncio.to_thread(_get, url, path)
    except OSError, HTTPException:
        reasons = ["the worker does not answer", *health.report().reasons]
        return json_response(503, {"status": "unhealthy", "reasons": reasons})
    if path == "/health" and (restarts := health.restart_problem()):
        answer = json.loads(response.body)
        status = "degraded" if answer["status"] == "healthy" else answer["status"]
        reasons = [restarts, *answer["reasons"]]
        return json_response(response.status, {"status": status, "reasons": reasons})
    return response


def _get(url: str, path: str) -> Response:
    address = url.removeprefix("http://")
    with closing(HTTPConnection(address, timeout=_ANSWER_WITHIN)) as connection:
        connection.request("GET", path)
        response = connection.getresponse()
        return Response(response.status, response.headers["Content-Type"], response.read())
