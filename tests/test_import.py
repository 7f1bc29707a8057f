"""Imports need no extra, have no cycle, and keep their released paths."""

import subprocess
import sys
from graphlib import TopologicalSorter
from importlib import import_module

import grimp
import pytest

from postroom._compat import RETIRED


def test_the_import_is_light() -> None:
    heavy = {"sqlalchemy", "aiosqlite", "typer", "rich", "greenlet", "pydantic", "attrs"}
    script = f"import sys, postroom; print(*sorted({heavy} & set(sys.modules)))"

    loaded = subprocess.run([sys.executable, "-c", script], check=True, capture_output=True)

    assert loaded.stdout.split() == []


def test_no_modules_import_each_other():
    """This includes imports inside functions; a CycleError names the modules."""
    graph = grimp.build_graph("postroom", cache_dir=None, exclude_type_checking_imports=True)
    imports = {module: graph.find_modules_directly_imported_by(module) for module in graph.modules}

    assert "postroom.app" in list(TopologicalSorter(imports).static_order())


@pytest.mark.parametrize(
    ("retired", "current"), [(old, new) for old in RETIRED for new in RETIRED[old].split()]
)
def test_a_retired_path_has_the_classes_of_its_successor(retired, current):
    old, new = (vars(import_module(f"postroom.{name}")) for name in (retired, current))
    classes = [name for name in new if name[0].isupper()]

    assert classes
    assert all(old[name] is new[name] for name in classes)
