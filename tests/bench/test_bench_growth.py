"""The work of `postroom run` for a message does not grow with the number of other messages."""

import signal
import subprocess
import sys
import time
from contextlib import closing, suppress

import psutil
import pytest

from bench.growth import suite
from bench.report import ROOT
from bench.testbed import Bench
from postroom.lab.servers.postgresql import ServerMissing
from tests.support.servers import missing

pytestmark = [pytest.mark.soak, pytest.mark.xdist_group("growth")]

# Statements follow timers, PostgreSQL reports rows late, and MySQL's buffers include its purge.
JUDGED = {"PostgreSQL": "buffers", "MySQL": "rows"}
# Above the benchmark's goal, because the windows are short.
MAX_RATIO = 1.6


@pytest.fixture(scope="module", params=JUDGED, ids=str.lower)
def server(request, tmp_path_factory):
    """A server of its own, because its counters include every client."""
    try:
        with closing(Bench(directory=tmp_path_factory.mktemp("bench"))) as bench:
            yield JUDGED[request.param], bench.url(suite.SERVERS[request.param])
    except ServerMissing:
        missing(request.param)


@pytest.mark.parametrize(
    "shape",
    ["delayed", "retries", "hot-key", "snapshot", "unique-defers", "dead-letters", "scrape"],
)
@pytest.mark.one_case
async def test_ten_times_the_size_costs_about_the_same(server, shape, tmp_path):
    unit, url = server

    results = await suite.growth(shape, url, tmp_path, quick=True)

    (result,) = [result for result in results if result.name.endswith(unit)]
    assert result.value <= MAX_RATIO, result


def test_sigterm_stops_the_workers_and_the_server():
    command = [sys.executable, "-m", "bench", "growth", "--only", "PostgreSQL, consumers"]
    with psutil.Popen(command, cwd=ROOT, stdout=subprocess.DEVNULL) as bench:
        while not any("bench.growth.app:app" in _command_line(child) for child in bench.children()):
            assert bench.poll() is None
            time.sleep(0.1)
        children = bench.children(recursive=True)
        bench.terminate()

        assert bench.wait(60) == 128 + signal.SIGTERM
    _, alive = psutil.wait_procs(children, timeout=10)
    assert not alive


def _command_line(process):
    with suppress(psutil.Error):
        return process.cmdline()
    return []
