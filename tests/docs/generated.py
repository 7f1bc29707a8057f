"""Generated parts of a page stand between `<!-- NAME: begin -->` and `<!-- NAME: end -->`."""

import re
from collections.abc import Callable, Sequence
from pathlib import Path

ROOT = Path(__file__).parents[2]
PART = re.compile(r"(<!-- ([\w ]+): begin -->).*?(<!-- \2: end -->)", re.DOTALL)


def filled(page: Path, render: Callable[[str], str]) -> str:
    """Return the page with `render(NAME)` in each generated part."""
    text, count = PART.subn(
        lambda part: f"{part[1]}\n\n{render(part[2])}\n{part[3]}", page.read_text("utf-8")
    )
    assert count, f"{page} has no generated part"
    return text


def markdown_table(headings: Sequence[str], rows: Sequence[Sequence[str]]) -> str:
    """Return the table without its empty columns."""
    columns = [column for column in zip(headings, *rows, strict=True) if any(column[1:])]
    lines = [f"| {' | '.join(row)} |".replace("  ", " ") for row in zip(*columns, strict=True)]
    lines.insert(1, "|---" * len(columns) + "|")
    return "\n".join(lines) + "\n"
