"""Each invariant names a function, a test and a planted bug that exist and belong together."""

import os
import re
import subprocess
import sys

import pytest

from tests.docs.generated import ROOT
from tests.support.servers import CORE_ONLY
from tests.sweep.planted import BUGS, SOURCE

PAGE = (ROOT / "docs/contributing/invariants.md").read_text("utf-8")
INVARIANTS, READING_LIST = PAGE.split("## An auditor's reading list")
ROWS = [
    re.findall(r"`(.+?)`", line)
    for line in INVARIANTS.splitlines()
    if line.startswith("| ") and not line.startswith("| Invariant")
]
CONFORMANCE_TESTS = "".join(
    path.read_text("utf-8") for path in SOURCE.glob("testing/conformance/*.py")
)


def test_the_names_exist():
    assert len(ROWS) >= 12
    for function, file, test, bug in ROWS:
        test_file, _, test_name = test.partition("::")
        for name in function.split("."):
            assert re.search(rf"(class|def) {name}\b", (SOURCE / file).read_text("utf-8"))
        own_tests = (ROOT / "tests" / test_file).read_text("utf-8")
        assert f"def {test_name}(" in own_tests + CONFORMANCE_TESTS
        assert BUGS[bug].file == file


def test_the_reading_list_has_the_file_of_each_invariant():
    listed = set(re.findall(r"^\| \d+ \| `(.+?)`", READING_LIST, re.MULTILINE))

    assert listed >= {file for _, file, _, _ in ROWS}
    assert [file for file in listed if not (SOURCE / file).exists()] == []


@pytest.mark.server  # some of those tests need one
@pytest.mark.skipif(not CORE_ONLY, reason="it checks the selection of `make test`")
def test_make_test_runs_the_test_of_each_invariant(request):
    selected = {
        f"{item.path.relative_to(ROOT / 'tests')}::{item.originalname}"
        for item in request.session.items
    }

    left_out = {test for _, _, test, _ in ROWS} - selected

    assert not left_out, "list them in tests/core.txt, with a case that is not marked soak"


@pytest.mark.soak
@pytest.mark.timeout(600)
@pytest.mark.parametrize(("test", "bug"), [row[2:] for row in ROWS], ids=[row[3] for row in ROWS])
def test_the_bug_fails_the_test(test, bug, tmp_path):
    BUGS[bug].plant(tmp_path)
    file, _, name = test.partition("::")

    result = subprocess.run(
        [
            sys.executable,
            "-m",
            "pytest",
            "-x",
            "-m",
            "",
            "--timeout=30",
            f"tests/{file}",
            "-k",
            name,
        ],
        cwd=ROOT,
        env=os.environ | {"PYTHONPATH": str(tmp_path)},
        capture_output=True,
        text=True,
        check=False,
    )

    assert "1 failed" in result.stdout, result.stdout + result.stderr
