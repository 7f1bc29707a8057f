"""The page Upgrading is short and current, and no warning needs it."""

import re
from pathlib import Path

from postroom.stores.ddl.tables import LATEST

ROOT = Path(__file__).parents[2]
PAGE = (ROOT / "docs/upgrading.md").read_text("utf-8")
MAX_WORDS = 1500


def test_no_warning_sends_a_new_user_to_the_upgrade_steps():
    sources = list((ROOT / "src").rglob("*.py"))

    assert sources
    assert [path for path in sources if "page Upgrading" in path.read_text("utf-8")] == []


def test_the_page_is_within_its_limit_of_words():
    assert len(PAGE.split()) <= MAX_WORDS


def test_the_alembic_step_names_the_latest_version():
    assert set(re.findall(r"upgrade_tables\(version=(\d+)\)", PAGE)) == {str(LATEST)}
