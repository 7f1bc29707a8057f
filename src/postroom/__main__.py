"""The entry point of the `postroom` command and of `python -m postroom`."""

import gc
import os
import signal
import sys
from pathlib import Path


def run() -> None:
    """Run the command line; Ctrl-C during imports exits without a traceback."""
    for name in ("stdout", "stderr"):
        if getattr(sys, name) is None:  # closed by the parent process
            setattr(sys, name, Path(os.devnull).open("w"))  # noqa: SIM115 - open until exit
    try:
        gc.disable()  # imports leave almost no garbage
        from postroom.cli.main import app  # noqa: PLC0415 - slow to import

        gc.freeze()  # collections, also those at exit, need not scan the imported modules
        gc.enable()
        app()
    except KeyboardInterrupt:
        sys.exit(128 + signal.SIGINT)
    except ModuleNotFoundError as error:
        if error.name not in {"typer", "rich"}:
            raise
        sys.exit("postroom: the command line needs Typer and Rich: install the extra `cli`")


if __name__ == "__main__":
    run()
