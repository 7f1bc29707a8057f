"""The work of `postroom run` for a message does not grow with the number of other messages."""

import pytest

from bench.growth import suite
from postroom.lab.servers.postgresql import ServerMissing
from tests.support.servers import missing

pytestmark = [pytest.mark.soak, pytest.mark.xdist_group("growth")]

# Statements follow timers, PostgreSQL reports rows late, and MySQL's buffers include its purge.
JUDGED = {"postgresql": "buffers", "mysql": "rows"}
# Above the benchmark's goal, because the windows are short.
MAX_RATIO = 1.6


@pytest.fixture(scope="module", params=JUDGED)
def server(request):
    """A server of its own, because its counters include every client."""
    try:
        with suite.opened(request.param, None, quick=True) as (_, measurements):
            yield JUDGED[request.param], measurements
    except ServerMissing:
        missing(request.param)


@pytest.mark.parametrize(
    "shape",
    ["delayed", "retries", "hot-key", "snapshot", "unique-defers", "dead-letters", "scrape"],
)
def test_ten_times_the_size_costs_about_the_same(server, shape, tmp_path):
    unit, measurements = server

    (result,) = [result for result in measurements[shape](tmp_path) if result.name.endswith(unit)]

    assert result.ratio <= MAX_RATIO, result
