"""A new user's path comes first, and needs only the core names."""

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


def test_the_path_comes_first():
    assert next(iter(navigation())) == SECTION


def test_the_path_imports_only_core_names_from_the_root():
    imports = re.findall(r"^from postroom import (.+)$", TEXT, re.MULTILINE)

    assert imports
    assert set(", ".join(imports).split(", ")) <= CORE_NAMES


@pytest.mark.parametrize("page", ["api.md", "python.md"])
def test_the_reference_starts_with_the_core_names(page):
    first_section = (DOCS / "reference" / page).read_text("utf-8").split("\n## ")[1]

    assert CORE_NAMES - set(re.findall(r"[`.](\w+)", first_section)) == set()
