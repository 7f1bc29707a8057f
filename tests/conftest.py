"""Settings for all tests: Hypothesis profiles, event loops, Ctrl-C, and missing servers.

The default profile tries the same examples in every run. `POSTROOM_PROPERTIES=long` searches for
new counterexamples at random.

Each driver's conformance suite, and tests marked `both_loops`, run under asyncio and under uvloop.
"""

import asyncio
import gc
import os
import signal
import sys
from pathlib import Path

import certifi
import pytest
import uvloop
from hypothesis import HealthCheck, settings

from postroom.process import replacement

pytest.register_assert_rewrite("tests.support")

from tests.support.servers import MISSING  # noqa: E402
from tests.support.tiers import is_conformance  # noqa: E402

pytest_plugins = ["tests.support.progress", "tests.support.tiers"]

_CALM = [HealthCheck.too_slow, HealthCheck.data_too_large, HealthCheck.filter_too_much]

settings.register_profile(
    "quick", derandomize=True, deadline=None, max_examples=60, suppress_health_check=_CALM
)
settings.register_profile(
    "long", deadline=None, max_examples=2000, print_blob=True, suppress_health_check=_CALM
)
settings.load_profile(os.environ.get("POSTROOM_PROPERTIES", "quick"))

# The AWS SDK must never ask an instance metadata service for credentials.
os.environ["AWS_EC2_METADATA_DISABLED"] = "true"

# A shell that starts the tests in the background lets them ignore it, and so their own processes.
if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
    signal.signal(signal.SIGINT, signal.default_int_handler)

_END_OF_CERTIFICATE = "-----END CERTIFICATE-----\n"
_UVLOOP_SUBSET = (
    "AnswerTests.test_an_acknowledged",
    "AnswerTests.test_a_rejected_message_is_kept",
    "ConnectingTests.",
    "WaitingTests.",
)
"""The parts of every suite that `make check` repeats under uvloop; `make matrix` runs the rest."""


def pytest_addoption(parser):
    parser.addoption(
        "--jitter", metavar="SEED", help="slow calls at random, to find races in tests"
    )


def pytest_configure(config):
    if seed := config.getoption("jitter"):
        from tests.support.jitter import Jitter  # noqa: PLC0415 - it imports the drivers

        config.pluginmanager.register(Jitter(seed))
    config.addinivalue_line("markers", "both_loops: runs under asyncio and under uvloop")


def pytest_asyncio_loop_factories(item):
    if is_conformance(item) or item.get_closest_marker("both_loops"):
        return {"asyncio": asyncio.new_event_loop, "uvloop": uvloop.new_event_loop}
    return {"asyncio": asyncio.new_event_loop}


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_pycollect_makeitem():
    """Repeat a whole suite under uvloop once per driver, not for each server and option."""
    items = yield
    if not isinstance(items, list):
        return items
    return [item for item in items if not _is_further_uvloop_repeat(item)]


def pytest_itemcollected(item):
    if _repeats_on_uvloop(item) and not _in_uvloop_subset(item):
        item.add_marker(pytest.mark.soak)
        item.add_marker(pytest.mark.matrix)


def _is_further_uvloop_repeat(item):
    if not _repeats_on_uvloop(item):
        return False
    if item.get_closest_marker("soak_except"):  # a slow driver, or a second setup
        return not _in_uvloop_subset(item)
    return item.get_closest_marker("soak") is not None


def _in_uvloop_subset(item):
    return item.function.__qualname__.startswith(_UVLOOP_SUBSET)


def _repeats_on_uvloop(item):
    params = item.callspec.params.values() if hasattr(item, "callspec") else ()
    on_uvloop = any(param is uvloop.new_event_loop for param in params)
    return on_uvloop and not item.get_closest_marker("both_loops")


@pytest.hookimpl(wrapper=True)
def pytest_collection():
    # Scanning the collected tests makes each full garbage collection pause for half a second.
    gc.disable()
    try:
        return (yield)
    finally:
        gc.freeze()
        gc.set_threshold(20_000)  # most objects of a test are freed without a collection
        gc.enable()


@pytest.fixture(autouse=True)
def _without_sqlmodel():
    """Once it is imported, `from_engine` creates SQLModel's sessions, which few tests expect."""
    sys.modules.pop("sqlmodel", None)


@pytest.fixture(autouse=True)
def _without_replacement_request():
    """A request lasts as long as its process, whose liveness it fails."""
    replacement._reset()


@pytest.fixture(scope="session", autouse=True)
def _one_trusted_certificate(tmp_path_factory):
    """Clients load the system's certificates for each connection, which takes 50 ms."""
    first = Path(certifi.where()).read_text().partition(_END_OF_CERTIFICATE)[0]
    path = tmp_path_factory.mktemp("trusted") / "authority.pem"
    path.write_text(first + _END_OF_CERTIFICATE)
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("SSL_CERT_FILE", str(path))
        yield


def pytest_terminal_summary(terminalreporter):
    skipped = terminalreporter.stats.get("skipped", [])
    reasons = {report.longrepr[-1].removeprefix("Skipped: ") for report in skipped}
    for reason in sorted(reason for reason in reasons if MISSING in reason):
        terminalreporter.write_line(f"SKIPPED: {reason}", yellow=True, bold=True)
        if path := os.environ.get("SKIP_REPORT"):
            with Path(path).open("a") as report:
                report.write(f"{reason}\n")


@pytest.fixture
def schema_registry():
    from tests.support.schema_registry import SchemaRegistry  # noqa: PLC0415 - slow to import

    with SchemaRegistry() as registry:
        yield registry
