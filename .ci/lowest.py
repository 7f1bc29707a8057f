"""Print the lowest versions that pyproject.toml allows, as pip requirements."""

import tomllib
from itertools import chain
from pathlib import Path

project = tomllib.loads(Path("pyproject.toml").read_text())["project"]
ranges = chain(project["dependencies"], *project["optional-dependencies"].values())
for requirement in sorted(set(ranges)):
    print(requirement.replace(">=", "=="))
    if requirement.startswith("opentelemetry-api"):
        # The tests' SDK and instrumentation work only with the API of their own release.
        print(requirement.replace("api>=", "sdk=="))
        print("opentelemetry-instrumentation-dbapi\nopentelemetry-instrumentation-sqlite3")
