"""Print line and branch coverage per package, from the JSON report of coverage.py."""

import json
import sys
from collections import Counter, defaultdict
from pathlib import Path

COUNTS = ("num_statements", "covered_lines", "num_branches", "covered_branches")
GROUPS = {"brokers", "stores", "integrations"}
"""Their subpackages get a row each."""


def package_of(path: str) -> str:
    """Return the row for a file under src/postroom."""
    folders = Path(path).parts[2:-1]
    depth = 2 if folders and folders[0] in GROUPS else 1
    return ".".join(["postroom", *folders[:depth]])


def percent(covered: int, total: int) -> str:
    """Format a share; a package may have no branches."""
    return f"{covered / total:.1%}" if total else "-"


if __name__ == "__main__":
    packages: dict[str, Counter[str]] = defaultdict(Counter)
    for path, report in json.loads(Path(sys.argv[1]).read_text("utf-8"))["files"].items():
        for row in (package_of(path), "total"):
            packages[row].update({name: report["summary"][name] for name in COUNTS})
    print(f"{'Package':34}{'Lines':>7}{'covered':>9}{'Branches':>10}{'covered':>9}")
    for package, counts in sorted(packages.items()):
        lines, covered_lines, branches, covered_branches = (counts[name] for name in COUNTS)
        print(
            f"{package:34}{lines:7}{percent(covered_lines, lines):>9}"
            f"{branches:10}{percent(covered_branches, branches):>9}"
        )
