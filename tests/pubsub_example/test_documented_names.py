"""The Pub/Sub example shows that a driver needs no private or undocumented name."""

import ast
import re
from importlib import import_module

import pytest

from tests.support.manual import ROOT

FILES = sorted((ROOT / "examples/pubsub").glob("*/*.py"))
PAGES = (
    "guides/drivers.md",
    "reference/conformance.md",
    "reference/errors.md",
    "reference/python.md",
)


@pytest.fixture(scope="module")
def pages():
    return [(ROOT / "docs" / page).read_text() for page in PAGES]


def undocumented(source, pages):
    """Return the imports from Postroom that no page names, and the uses of private members."""
    names = []
    for node in ast.walk(ast.parse(source)):
        if isinstance(node, ast.Import):  # it would hide which names are used
            names += [alias.name for alias in node.names if is_postroom(alias.name)]
        elif isinstance(node, ast.ImportFrom) and is_postroom(node.module):
            names += [
                f"{node.module}.{alias.name}"
                for alias in node.names
                if not is_documented(node.module, alias.name, pages)
            ]
        elif isinstance(node, ast.Attribute) and re.match(r"_[^_]", node.attr):
            names += [] if ast.unparse(node.value) == "self" else [ast.unparse(node)]
    return names


def is_postroom(module):
    return module.partition(".")[0] == "postroom"


def is_documented(module, name, pages):
    """Return whether a page has its full path, or both its module and its name."""
    if "._" in module or not hasattr(import_module(module), name):
        return False
    return any(
        re.search(rf"{re.escape(module)}\.{name}\b", page)
        or (f"`{module}`" in page and re.search(rf"(?m)`{name}`|^## {name}$", page))
        for page in pages
    )


def test_the_example_uses_only_documented_names(pages):
    by_file = {path.name: undocumented(path.read_text(), pages) for path in FILES}

    assert "broker.py" in by_file
    assert {file: names for file, names in by_file.items() if names} == {}


@pytest.mark.parametrize(
    "source",
    [
        "from postroom._internal.tasks import task_group",
        "from postroom.brokers.mapping import too_large",
        "from postroom.message import FIELDS",
        "import postroom.broker",
        "message.broker_fields._with_record_time(1)",
    ],
)
def test_an_undocumented_name_is_noticed(source, pages):
    assert len(undocumented(source, pages)) == 1
