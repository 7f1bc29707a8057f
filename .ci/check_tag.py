"""Check that a release's tag, the version and the changelog agree. Run it in the project's root."""

import argparse
import re
import sys
import tomllib
from pathlib import Path


def check(tag: str, version: str, changelog: str) -> None:
    """Exit with the reason unless the tag may be published."""
    if tag != f"v{version}":
        sys.exit(f"The tag is {tag}, but pyproject.toml has {version}. Correct one of them.")
    if ".dev" in version:
        sys.exit(f"{version} is a development version. Set the release's in pyproject.toml.")
    section = changelog.partition("\n## ")[2].partition("\n## ")[0]
    heading, _, changes = section.partition("\n")
    if not re.fullmatch(rf"{re.escape(version)} - \d{{4}}-\d\d-\d\d", heading):
        sys.exit(f"The changelog's first section is {heading!r}. Name it '{version} - YYYY-MM-DD'.")
    if not changes.strip():
        sys.exit(f"The changelog's section for {version} is empty. List the changes.")
    print(f"{tag} agrees with pyproject.toml and CHANGELOG.md")


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("tag", help="such as v1.2.0")
    project = tomllib.loads(Path("pyproject.toml").read_text("utf-8"))["project"]
    check(parser.parse_args().tag, project["version"], Path("CHANGELOG.md").read_text("utf-8"))
