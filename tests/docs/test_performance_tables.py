"""The performance page and the README show the figures of bench/results/."""

import re

import pytest

from tests.docs import performance_tables
from tests.docs.generated import ROOT, filled
from tests.docs.performance_tables import PAGE, lookup, table


def test_the_tables_are_current():
    expected = filled(PAGE, table)

    assert PAGE.read_text("utf-8") == expected, "run: python -m tests.docs.performance_tables"


def test_a_missing_result_is_an_error(tmp_path, monkeypatch):
    monkeypatch.setattr(performance_tables, "RESULTS", tmp_path)

    with pytest.raises(AssertionError, match="no result matches"):
        table("postgresql")


@pytest.mark.parametrize(
    ("phrase", "file", "name"),
    [
        ("{} times as long with SQLAlchemy", "postgresql", "put, SQLAlchemy,*"),
        ("{} with asyncpg", "postgresql", "put, asyncpg,*"),
        ("{} of the rate on one connection", "postgresql", "inbox around a business*, 1 conn*"),
        ("{} tasks per second", "readme-task", "task*: postroom-task"),
        ("{} times Procrastinate's rate", "readme-task", "task*against procrastinate"),
        ("{} of that of a hand-written", "readme-task", "task*against hand-written"),
        ("{} orders per second", "readme-shop", "README's shop.py"),
        ("{} times the rate", "partitions-rabbitmq-quorum", "*three processes*"),
        ("p50 {} ms", "postgresql", "commit to publish, idle, p50"),
        ("p99 {} ms", "postgresql", "commit to publish, idle, p99"),
    ],
)
def test_the_readme_rounds_the_recorded_result(phrase, file, name):
    result = lookup(file, name)

    (figure,) = re.findall(phrase.format(r"([\d.]+)"), (ROOT / "README.md").read_text("utf-8"))

    decimals = len(figure.partition(".")[2])
    assert figure == f"{float(result.ratio or result.value):.{decimals}f}"


def test_the_benchmark_declares_the_task_as_the_readme_does():
    declaration = re.compile(r"^@app\.task.*\ndef .*?-> None:", re.MULTILINE)

    (measured,) = declaration.findall((ROOT / "bench/workers/task_app.py").read_text("utf-8"))

    assert declaration.findall((ROOT / "README.md").read_text("utf-8")) == [measured]


def test_the_readme_repeats_the_comparison_with_debezium():
    """That run has no result file, so the performance page is its record."""
    row = r"to Kafka \| (\d+,\d+)\D+(\d+) MB.*Debezium.* (\d+,\d+)\D+(\d+) MB"

    (figures,) = re.findall(row, PAGE.read_text("utf-8"))

    assert re.findall(row, (ROOT / "README.md").read_text("utf-8")) == [figures]
