"""The page Upgrading has the steps that warnings name, and newer steps quote the manual."""

import ast
import re
from pathlib import Path

ROOT = Path(__file__).parents[2]
PAGE = (ROOT / "docs/upgrading.md").read_text("utf-8")
FIRST_WITH_RULE = [0, 6]


def test_each_step_that_a_warning_names_exists():
    sources = (path.read_text("utf-8") for path in (ROOT / "src").rglob("*.py"))
    nodes = (node for text in sources if "Upgrading" in text for node in ast.walk(ast.parse(text)))
    texts = (str(node.value) for node in nodes if isinstance(node, ast.Constant))

    titles = {title for text in texts for title in re.findall(r'"(.+?)" on the page Upgr', text)}

    assert titles
    assert {title for title in titles if f"- **{title}" not in PAGE} == set()


def test_each_step_since_0_6_quotes_a_sentence():
    sections = re.findall(r"(?ms)^## Upgrading from (\d+)\.(\d+)\S*$(.*?)(?=^## )", PAGE)
    newer = [text for *version, text in sections if list(map(int, version)) >= FIRST_WITH_RULE]

    steps = [step for text in newer for step in re.split(r"(?m)^- ", text)[1:]]

    assert newer
    assert [step for step in steps if not re.search(r'"[^"]{20,}"', step)] == []
