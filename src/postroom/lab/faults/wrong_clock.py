"""Shift the wall clock of one lab process with libfaketime."""

import os
import shutil
import subprocess
import sys

_RUN_ROLE = """
import select, sys, time
# libfaketime 0.9.10 shifts the monotonic deadline of `time.sleep` too.
time.sleep = lambda seconds: select.select([], [], [], seconds)
from postroom.lab.roles.main import run_role
run_role(sys.argv[1])
"""


def skip_reason() -> str:
    """Return why no clock can be shifted on this machine, or an empty string."""
    usable = sys.platform == "linux" and shutil.which("faketime")
    return "" if usable else "needs Linux and the system package faketime"


def restart_shifted(config: str, seconds: int) -> None:
    """Replace this process by one that runs the JSON `config` with its clock that far ahead."""
    # The program `faketime` would run the role in a child, which the lab's signals do not reach.
    query = ["faketime", "-m", "-f", "+0", "printenv", "LD_PRELOAD"]
    variables = {
        "LD_PRELOAD": subprocess.check_output(query, text=True).strip(),
        "FAKETIME": f"{seconds:+d}",
        "FAKETIME_DONT_FAKE_MONOTONIC": "1",
        "FAKETIME_FORCE_MONOTONIC_FIX": "0",  # it turns timed waits into busy loops
        "NO_FAKE_STAT": "1",
    }
    command = [sys.executable, "-c", _RUN_ROLE, config]
    os.execve(sys.executable, command, os.environ | variables)  # noqa: S606
