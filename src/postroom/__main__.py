"""The entry point of the `postroom` command and of `python -m postroom`."""

import gc
import os
import signal
import sys
from collections.abc import Callable
from pathlib import Path

from postroom.cli.reaper import exit_at_sigterm_if_init

# ruff: noqa: PLC0415 - the command line is slow to import

_WORKER_COMMANDS = ("run", "relay", "consume")


def run() -> None:
    """Run the command line; Ctrl-C during imports exits without a traceback."""
    exit_at_sigterm_if_init()
    for name in ("stdout", "stderr"):
        if getattr(sys, name) is None:  # closed by the parent process
            setattr(sys, name, Path(os.devnull).open("w"))  # noqa: SIM115 - open until exit
    try:
        gc.disable()  # imports leave almost no garbage
        app = _load_app(sys.argv[1:])
        gc.freeze()  # collections, also those at exit, need not scan the imported modules
        gc.enable()
        app()
    except KeyboardInterrupt:
        sys.exit(128 + signal.SIGINT)
    except ModuleNotFoundError as error:
        if error.name not in {"typer", "rich"}:
            raise
        sys.exit("postroom: the command line needs Typer and Rich: install the extra `cli`")


def _load_app(args: list[str]) -> Callable[[], object]:
    """Return the command line; a worker gets it without the other commands, to save memory."""
    from postroom.cli.commands import workers
    from postroom.cli.group import command_of
    from postroom.cli.root import root_app

    if command_of(args) in _WORKER_COMMANDS:
        worker_app = root_app()
        worker_app.add_typer(workers.app)
        return worker_app
    from postroom.cli.main import app

    return app


if __name__ == "__main__":
    run()
