"""The reference has every table, column and reserved id."""

import re
from collections import defaultdict
from pathlib import Path

ROOT = Path(__file__).parents[2]
SOURCE = ROOT / "src/postroom"
PAGE = (ROOT / "docs/reference/tables.md").read_text()
TABLE = re.compile(r"create table (?:if not exists )?(\w+) \((.*?)\n\)", re.DOTALL)
COLUMN = re.compile(r"(?m)^    (?!primary |unique |check |constraint |key by_)[`\[]?(\w+)")
ALTER = re.compile(r"alter table (\w+) (add [^;']+)")
ADDED_COLUMN = re.compile(r"\badd (?!constraint)(?:column )?(\w+)")
RESERVED_ID = re.compile(r'"(postroom:[a-z-]+:|postroom-probe|\\0[a-z]+:)')


def test_the_columns_are_those_of_the_migrations() -> None:
    migrated = defaultdict(set)
    for path in SOURCE.glob("stores/*/migrations/*.sql"):
        for table, body in TABLE.findall(path.read_text()):
            migrated[table].update(COLUMN.findall(body))
        for table, changes in ALTER.findall(path.read_text()):
            migrated[table].update(ADDED_COLUMN.findall(changes))
    documented = {}
    for section in PAGE.split("\n## "):
        if section.startswith("postroom_"):
            first_cells = re.findall(r"(?m)^\| (`.*?) \|", section)
            documented[section.split()[0]] = set(re.findall(r"\w+", " ".join(first_cells)))

    assert migrated
    assert documented == migrated


def test_reserved_ids_are_in_one_module_and_on_the_page() -> None:
    module = SOURCE / "store/reserved_ids.py"
    prefixes = RESERVED_ID.findall(module.read_text())
    users = [path for path in SOURCE.rglob("*.py") if RESERVED_ID.search(path.read_text())]

    assert [path for path in users if path.parent.name != "upgrade"] == [module]
    assert [prefix for prefix in prefixes if f"`{prefix}" not in PAGE] == []
