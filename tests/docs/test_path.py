"""A new user's path stays short, and needs only the core names."""

import re

import pytest

from tests.docs.generated import ROOT
from tests.docs.page_list import navigation

DOCS = ROOT / "docs"
SECTION = "From nothing to production"
PAGES = navigation()[SECTION]
TEXT = "\n".join((DOCS / page).read_text("utf-8") for page in PAGES)
CORE_NAMES = {
    "Postroom",
    "message",
    "Message",
    "Consumer",
    "Context",
    "AsyncContext",
    "Route",
    "RetryPolicy",
    "Backoff",
    "RetryAfter",
    "PostroomError",
}


def test_the_path_comes_first_and_is_short():
    assert next(iter(navigation())) == SECTION
    assert len(PAGES) <= 10
    assert len(TEXT.split()) <= 8_000


def test_the_path_imports_only_core_names_from_the_root():
    imports = re.findall(r"^from postroom import (.+)$", TEXT, re.MULTILINE)

    assert imports
    assert set(", ".join(imports).split(", ")) <= CORE_NAMES


def test_the_path_shows_every_core_name():
    code = " ".join(re.findall(r"```.*?```|`.*?`", TEXT, re.DOTALL))

    assert CORE_NAMES - set(re.findall(r"\w+", code)) == set()


@pytest.mark.parametrize("page", ["api.md", "python.md"])
def test_the_reference_starts_with_the_core_names(page):
    first_section = (DOCS / "reference" / page).read_text("utf-8").split("\n## ")[1]

    assert CORE_NAMES - set(re.findall(r"[`.](\w+)", first_section)) == set()
