"""Settings for all tests: Hypothesis profiles, Ctrl-C, and the report of missing servers.

The default profile tries the same examples in every run. `POSTROOM_PROPERTIES=long` searches for
new counterexamples at random.
"""

import gc
import os
import signal
from pathlib import Path

import pytest
from hypothesis import HealthCheck, settings

from tests.servers import MISSING

_CALM = [HealthCheck.too_slow, HealthCheck.data_too_large, HealthCheck.filter_too_much]

settings.register_profile(
    "quick", derandomize=True, deadline=None, max_examples=60, suppress_health_check=_CALM
)
settings.register_profile(
    "long", deadline=None, max_examples=2000, print_blob=True, suppress_health_check=_CALM
)
settings.load_profile(os.environ.get("POSTROOM_PROPERTIES", "quick"))

# A shell that starts the tests in the background lets them ignore it, and so their own processes.
if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
    signal.signal(signal.SIGINT, signal.default_int_handler)


@pytest.hookimpl(wrapper=True)
def pytest_collection():
    # Scanning the collected tests makes each full garbage collection pause for half a second.
    gc.disable()
    try:
        return (yield)
    finally:
        gc.freeze()
        gc.enable()


def pytest_terminal_summary(terminalreporter):
    skipped = terminalreporter.stats.get("skipped", [])
    reasons = {report.longrepr[-1].removeprefix("Skipped: ") for report in skipped}
    for reason in sorted(reason for reason in reasons if MISSING in reason):
        terminalreporter.write_line(f"SKIPPED: {reason}", yellow=True, bold=True)
        if path := os.environ.get("SKIP_REPORT"):
            with Path(path).open("a") as report:
                report.write(f"{reason}\n")
