"""The performance page and the README show the figures of bench/results/."""

import pytest

from bench.report import RESULTS
from tests.docs.generated import filled
from tests.docs.performance_tables import CHART, PAGES, TABLES, chart, table

FIX = "run: python -m tests.docs.performance_tables"


@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.name)
def test_the_tables_are_current(page):
    assert page.read_text("utf-8") == filled(page, table), FIX


def test_the_chart_is_current():
    assert CHART.read_text("utf-8") == chart(), FIX


def test_every_recorded_suite_is_used():
    used = {suite for _, suites in TABLES.values() for suite in suites.split()}

    assert {path.stem for path in RESULTS.iterdir()} == used
