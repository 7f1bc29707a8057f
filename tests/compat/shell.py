"""How a release's programs call the command line and wait. It is copied beside each program."""

import signal
import subprocess
import sys
import time
from contextlib import contextmanager

COMMAND = [sys.executable, "-m", "postroom"]
DEADLINE = 90


def postroom(*arguments, check=True, **options):
    """Run a command to its end, and return its exit code and output."""
    result = subprocess.run(
        [*COMMAND, *arguments],
        capture_output=True,
        text=True,
        timeout=DEADLINE,
        check=False,
        **options,
    )
    sys.stderr.write(result.stdout + result.stderr)
    if check:
        result.check_returncode()
    return result


@contextmanager
def running(*arguments, **options):
    """Start a command such as `run`, and stop it with SIGTERM at the end of the block."""
    options = {"stdout": sys.stderr} | options
    with subprocess.Popen([*COMMAND, *arguments], **options) as process:
        try:
            yield process
        finally:
            process.send_signal(signal.SIGTERM)
            try:
                process.wait(DEADLINE)
            finally:
                process.kill()


def until(condition):
    """Return the first true result of `condition`."""
    deadline = time.monotonic() + DEADLINE
    while not (result := condition()):
        if time.monotonic() > deadline:
            raise TimeoutError(f"the condition was still false after {DEADLINE} seconds")
        time.sleep(0.02)
    return result
