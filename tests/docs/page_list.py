"""The index's list of pages, from the navigation in mkdocs.yml.

`python -m tests.docs.page_list` writes it into the page.
"""

import re

from tests.docs.generated import ROOT, filled

INDEX = ROOT / "docs/index.md"


def page_list(_part: str) -> str:
    navigation = (ROOT / "mkdocs.yml").read_text("utf-8").partition("\nnav:\n")[2]
    sections = []
    for section, entries in re.findall(r"^  - (.+):\n((?:    .+\n)+)", navigation, re.MULTILINE):
        links = [f"- [{_title(path)}]({path})\n" for path in re.findall(r"\S+\.md", entries)]
        sections.append(f"## {section}\n\n{''.join(links)}")
    return "\n".join(sections)


def _title(path: str) -> str:
    return (INDEX.parent / path).read_text("utf-8").partition("\n")[0].removeprefix("# ")


if __name__ == "__main__":
    INDEX.write_text(filled(INDEX, page_list), "utf-8")
