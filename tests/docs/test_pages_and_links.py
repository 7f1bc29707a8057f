"""Links resolve, the reference is complete, and the package needs no extra to be imported."""

import ast
import inspect
import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from postroom import errors, events
from tests.docs.generated import filled
from tests.docs.page_list import INDEX, page_list

ROOT = Path(__file__).parents[2]
DOCS = ROOT / "docs"
PAGES = sorted([*ROOT.glob("*.md"), *DOCS.rglob("*.md")])


def name(path: Path) -> str:
    return path.relative_to(ROOT).as_posix()


def anchors(page: Path) -> set[str]:
    """Return what a link may point to in a page, by the rule of the usual Markdown renderers."""
    text = re.sub(r"^```.*?^```", "", page.read_text(), flags=re.DOTALL | re.MULTILINE)
    found: set[str] = set()
    for title in re.findall(r"^#+ (.+?)\s*$", text, flags=re.MULTILINE):
        slug = re.sub(r"[^\w\- ]", "", title.lower()).replace(" ", "-")
        found.add(slug)
    return found


def links(page: Path) -> Iterator[str]:
    """Yield the targets of a page's links that lead to files of this project."""
    text = re.sub(r"^```.*?^```", "", page.read_text(), flags=re.DOTALL | re.MULTILINE)
    text = re.sub(r"`[^`\n]*`", "", text)
    for target in re.findall(r"\]\(([^)\s]+)\)", text):
        if "://" not in target and not target.startswith("mailto:"):
            yield target


@pytest.mark.parametrize("page", PAGES, ids=name)
def test_every_link_leads_somewhere(page: Path) -> None:
    for link in links(page):
        path, _, anchor = link.partition("#")
        target = (page.parent / path).resolve() if path else page
        assert target.exists(), f"{name(page)}: {link} leads nowhere"
        if anchor:
            assert anchor in anchors(target), f"{name(page)}: {link} has no such heading"


def test_every_page_that_the_source_names_exists() -> None:
    source = "\n".join(path.read_text() for path in (ROOT / "src").rglob("*.py"))
    references = set(re.findall(r"docs/([\w/-]+\.md)(?:#([\w-]+))?", source))

    assert references
    for page, anchor in references:
        assert anchor in {"", *anchors(DOCS / page)}, f"{page} has no heading {anchor}"


def test_every_page_can_be_reached_from_the_index() -> None:
    reached, waiting = set[Path](), [DOCS / "index.md"]
    while waiting:
        here = waiting.pop()
        if here not in reached and here.exists():
            reached.add(here)
            targets = ((here.parent / link.partition("#")[0]).resolve() for link in links(here))
            waiting += [target for target in targets if target.suffix == ".md"]

    assert set(DOCS.rglob("*.md")) - reached == set()


def test_the_index_lists_the_navigation() -> None:
    assert INDEX.read_text() == filled(INDEX, page_list), "run: python -m tests.docs.page_list"


def test_every_page_is_in_the_navigation() -> None:
    listed = {DOCS / path for path in re.findall(r"\S+\.md", (ROOT / "mkdocs.yml").read_text())}

    assert set(DOCS.rglob("*.md")) - listed == set()


def test_the_testing_page_names_existing_files() -> None:
    paths = re.findall(r"`(tests/[\w/.]+)`", (DOCS / "contributing/testing.md").read_text())

    assert paths
    assert [path for path in paths if not (ROOT / path).exists()] == []


def test_the_architecture_page_names_existing_files() -> None:
    page = (ROOT / "docs/explain/architecture.md").read_text().partition("## Adding")[0]
    paths = re.findall(r"`([\w/<>]+(?:\.py|\.sql|/))`", page.partition("| Path |")[2])

    patterns = [re.sub(r"<\w+>", "*", path) for path in paths]

    assert len(patterns) > 40
    assert [one for one in patterns if not any((ROOT / "src/postroom").glob(one))] == []


def test_every_error_has_its_place_on_the_errors_page() -> None:
    classes = {
        cls.__name__
        for _, cls in inspect.getmembers(errors, inspect.isclass)
        if issubclass(cls, errors.PostroomError)
    }

    page = (DOCS / "reference" / "errors.md").read_text()
    described = set(re.findall(r"^## (\w+)$", page, flags=re.MULTILINE))

    assert described == classes


def test_every_event_has_a_docstring_for_the_generated_page() -> None:
    module = ast.parse(inspect.getsource(events))
    classes = [node for node in module.body if isinstance(node, ast.ClassDef)]

    assert "\n::: postroom.events\n" in (DOCS / "reference" / "python.md").read_text()
    assert classes
    assert [node.name for node in classes if not ast.get_docstring(node)] == []


@pytest.mark.parametrize("page", PAGES, ids=name)
def test_no_page_promises_delivery_exactly_once(page: Path) -> None:
    """What is promised: at least once on the wire, one effect in the database."""
    words = " ".join(page.read_text().split()).lower()

    for match in re.finditer(r"exactly[ -]once", words):
        assert re.search(r"\b(never|not|no|nobody)\b", words[: match.start()][-60:])


def test_the_package_imports_without_any_extra() -> None:
    """`import postroom` is quick and needs no client library of a database, broker or screen."""
    extras = (
        "sqlalchemy",
        "aiosqlite",
        "pamqp",
        "nats",
        "redis",
        "typer",
        "rich",
        "pytest",
        "hypothesis",
        "postroom.lab",
    )
    program = f"import sys, postroom; print([m for m in {extras} if m in sys.modules])"

    found = subprocess.run(
        [sys.executable, "-c", program], check=True, capture_output=True, text=True
    )

    assert found.stdout.strip() == "[]"


def test_requirements_are_pinned_and_name_no_registry() -> None:
    lines = (ROOT / "requirements/pins.txt").read_text().splitlines()
    pins = [line for line in lines if not line.startswith("#")]

    assert pins
    assert [pin for pin in pins if not re.fullmatch(r"[\w.-]+==[\w.]+( ; .+)?", pin)] == []
