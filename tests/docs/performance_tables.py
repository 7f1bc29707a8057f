"""The performance tables, from bench/results/.

`python -m tests.docs.performance_tables` writes them into the page.
"""

import tomllib
from fnmatch import fnmatchcase
from pathlib import Path
from typing import NamedTuple

from tests.docs.generated import ROOT, filled, markdown_table

RESULTS = ROOT / "bench/results"
PAGE = ROOT / "docs/explain/performance.md"
LAYOUT = tomllib.loads(Path(__file__).with_suffix(".toml").read_text("utf-8"))
UNITS = {"messages/s": "/s", "us/transaction": " µs", "us/message": " µs", "messages": ""}
UNITS |= {"/s": "/s", "per message": "", "per scrape": "", "at most": ""}


class Result(NamedTuple):
    """A row of a Markdown result file, which unlike the JSON has the direction of the goal."""

    name: str
    value: str
    unit: str
    baseline: str
    ratio: str
    goal: str
    met: str

    def with_unit(self, number: str) -> str:
        unit = UNITS.get(self.unit, f" {self.unit}").replace(" %", "%").rstrip()
        return number + unit if number else ""

    @property
    def bound(self) -> str:
        goal = self.goal.replace("at most", "≤").replace("at least", "≥")
        return goal if self.ratio else self.with_unit(goal)

    @property
    def verdict(self) -> str:
        return ", **missed**" if self.met == "MISSED" else ""

    @property
    def summary(self) -> str:
        ratio = f" ({self.ratio})" if self.ratio else ""
        return self.with_unit(self.value) + ratio + self.verdict


def lookup(files: str, name: str) -> Result | None:
    """Return the result that matches both patterns."""
    results = [
        Result(*(cell.strip() for cell in line.split("|")[1:-1]))
        for path in RESULTS.glob(f"{files}.md")
        for line in path.read_text("utf-8").splitlines()
        if line.startswith("|")
    ]
    matches = [result for result in results if fnmatchcase(result.name, name)]
    assert len(matches) <= 1, f"{name!r} matches several results in {files}.md"
    return matches[0] if matches else None


def table(name: str) -> str:
    layout = LAYOUT["tables"][name]
    columns = layout["columns"]
    rows = []
    for label, pattern in layout["rows"]:
        results = [lookup(files, pattern) for files in columns.values()]
        assert any(results), f"no result matches {pattern!r}: edit performance_tables.toml"
        rows.append([label, *_cells(results)])
    return markdown_table(["Measurement", *columns, "Baseline", "Ratio", "Goal"], rows)


def _cells(results: list[Result | None]) -> list[str]:
    if len(results) == 1 and (result := results[0]):
        amounts = map(result.with_unit, (result.value, result.baseline))
        return [*amounts, result.ratio, result.bound + result.verdict]
    goals = dict.fromkeys(result.bound for result in results if result and result.goal)
    return [*(result.summary if result else "" for result in results), "", "", " or ".join(goals)]


if __name__ == "__main__":
    PAGE.write_text(filled(PAGE, table), "utf-8")
