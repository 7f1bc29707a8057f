"""The performance page and the README show the figures of bench/results/."""

import pytest

from bench.report import RESULTS
from tests.docs.generated import filled
from tests.docs.performance_tables import CHARTS, PAGES, TABLES, table
from tests.docs.sizing_rule import PROCESSES, points, rule

FIX = "run: python -m tests.docs.performance_tables"


@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.name)
def test_the_tables_are_current(page):
    assert page.read_text("utf-8") == filled(page, table), FIX


@pytest.mark.parametrize("path", CHARTS, ids=lambda path: path.name)
def test_the_charts_are_current(path):
    assert path.read_text("utf-8") == CHARTS[path](), FIX


@pytest.mark.parametrize("case", PROCESSES)
def test_the_sizing_rule_predicts_every_recorded_point_within_a_half(case):
    measured = points(case)

    predicted = [rule(case).millis(point.rate) for point in measured]

    assert predicted == pytest.approx([point.millis for point in measured], rel=0.5)


def test_every_recorded_suite_is_used():
    used = {suite for _, suites in TABLES.values() for suite in suites.split()}

    assert {path.stem for path in RESULTS.iterdir()} == used
