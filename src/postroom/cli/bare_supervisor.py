"""A supervisor that has not imported the application, so that its threads run only in the worker.

`run` turns its own process into this one with `exec`, which keeps the process id. The one worker
serves `--listen` itself, and its replacement starts only after it has exited.
"""

import asyncio
import json
import logging
import os
import signal
import sys
from collections.abc import Sequence
from datetime import timedelta
from typing import Any

from postroom.cli.counters import EventCounter
from postroom.cli.exit_codes import CommandFailed
from postroom.cli.outboxes import Results
from postroom.cli.output import eprint
from postroom.cli.run_summary import Summary, finish, run_counts
from postroom.cli.runtime import stopped_by_signals
from postroom.cli.supervisor import CANNOT_SUPERVISE, CannotStart, Supervisor
from postroom.cli.worker_process import Launcher
from postroom.observe.logs import handler
from postroom.settings import Settings

_OPTIONS = "_POSTROOM_SUPERVISOR"


def become_supervisor(
    launcher: Launcher, settings: Settings, consumers: Sequence[str], *, as_json: bool
) -> None:
    """Replace this process's program; not on Windows."""
    options = {
        "consumers": consumers,
        "as_json": as_json,
        "grace": None if settings.grace is None else settings.grace.total_seconds(),
        "log_format": settings.log.format,
        "log_level": settings.log.level.upper(),
        "signals": _signals_to_forward(),
        "pythonpath": launcher.environ.get("PYTHONPATH"),
    }
    # A script may have changed `sys.path` to find Postroom.
    variables = {_OPTIONS: json.dumps(options), "PYTHONPATH": os.pathsep.join(sys.path)}
    launcher.execute(["-P", "-m", __spec__.name, *launcher.arguments], variables)


def _signals_to_forward() -> list[int]:
    """A lifespan may handle the last two; without a handler, the first two must end `run`."""
    handled = [kind for kind in (signal.SIGHUP, signal.SIGQUIT) if callable(signal.getsignal(kind))]
    return [*handled, signal.SIGUSR1, signal.SIGUSR2]


async def _supervise(launcher: Launcher, options: dict[str, Any]) -> Summary:
    stop = asyncio.Event()
    grace = None if options["grace"] is None else timedelta(seconds=options["grace"])
    supervisor = Supervisor(launcher, stop, grace, overlap=False)
    supervisor.forward(*options["signals"])
    with stopped_by_signals(stop):
        await supervisor.run(1, on_restart=lambda: None)
    return {"consumers": options["consumers"], **run_counts(EventCounter()), **supervisor.counts}


def _main() -> None:
    options = json.loads(os.environ.pop(_OPTIONS))
    del os.environ["PYTHONPATH"]
    if options["pythonpath"] is not None:
        os.environ["PYTHONPATH"] = options["pythonpath"]
    logger = logging.getLogger("postroom")
    logger.addHandler(handler(sys.stderr, style=options["log_format"]))
    logger.setLevel(options["log_level"])
    launcher = Launcher("run")
    launcher.arguments = sys.argv[1:]
    launcher.is_bare = True
    try:
        finish(asyncio.run(_supervise(launcher, options)), Results(), as_json=options["as_json"])
    except CannotStart:
        eprint(CANNOT_SUPERVISE)
        launcher.restart()
    except CommandFailed as error:
        eprint(f"error: {error.reason}", "bold red")
        sys.exit(int(error.code))


if __name__ == "__main__":
    _main()
