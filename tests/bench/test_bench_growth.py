"""The work of `postroom run` for a message does not grow with the number of other messages."""

from contextlib import closing

import pytest

from bench.growth import suite
from bench.testbed import Bench
from postroom.lab.servers.postgresql import ServerMissing
from tests.support.servers import missing

pytestmark = [pytest.mark.soak, pytest.mark.xdist_group("growth")]

# Statements follow timers, PostgreSQL reports rows late, and MySQL's buffers include its purge.
JUDGED = {"PostgreSQL": "buffers", "MySQL": "rows"}
# Above the benchmark's goal, because the windows are short.
MAX_RATIO = 1.6


@pytest.fixture(scope="module", params=JUDGED)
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
async def test_ten_times_the_size_costs_about_the_same(server, shape, tmp_path):
    unit, url = server

    results = await suite.growth(shape, url, tmp_path, quick=True)

    (result,) = [result for result in results if result.name.endswith(unit)]
    assert result.value <= MAX_RATIO, result
