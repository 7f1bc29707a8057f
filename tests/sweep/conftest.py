"""Run the sweep and the simulation in processes of their own, because they patch Postroom."""

import os
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

import pytest


def _lower_priority():
    os.nice(19)
    # Linux shares the CPU equally between sessions, whatever their processes' nice values are.
    with suppress(OSError):
        os.setsid()
        Path("/proc/self/autogroup").write_text("19")


@pytest.fixture
def run(request):
    """Return a function that runs a module of this folder, and returns its output."""
    is_background = request.node.get_closest_marker("background")

    def run_module(module, *arguments, code=0, **environment):
        result = subprocess.run(
            [sys.executable, "-m", f"tests.sweep.{module}", *arguments],
            cwd=Path(__file__).parents[2],
            env=os.environ | {"PYTHONHASHSEED": "0"} | environment,
            preexec_fn=_lower_priority if is_background else None,
            capture_output=True,
            text=True,
            check=False,
        )
        assert result.returncode == code, result.stdout + result.stderr
        return result.stdout

    return run_module
