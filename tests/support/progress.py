"""`--progress=FILE` lists the tests that pass in a file, and deselects those that it lists already.

`make soak RESUME=1` continues an interrupted or failed run with it. `FILE.log` gets each test's
duration and each failure's traceback at once, so that an interrupted run loses neither.
"""

from pathlib import Path
from textwrap import indent

import pytest

_TEST_ID = pytest.StashKey[str]()
_REPORTS = pytest.StashKey[list[pytest.TestReport]]()


class Progress:
    def __init__(self, config, path):
        self.path = Path(path).resolve()
        self.path.parent.mkdir(parents=True, exist_ok=True)
        self.path.touch()
        # All xdist workers must collect the same tests, also one that replaces a crashed worker.
        if hasattr(config, "workerinput"):
            self.passed = set(config.workerinput["passed"])
        else:
            self.passed = set(self.path.read_text("utf-8").splitlines())
        self.left_out = 0

    @pytest.hookimpl(optionalhook=True)
    def pytest_configure_node(self, node):
        node.workerinput["passed"] = list(self.passed)

    @pytest.hookimpl(optionalhook=True)
    def pytest_testnodedown(self, node):
        self.left_out = max(self.left_out, getattr(node, "workeroutput", {}).get("left_out", 0))

    def pytest_itemcollected(self, item):
        item.stash[_TEST_ID] = item.nodeid  # before xdist appends the group

    @pytest.hookimpl(trylast=True)
    def pytest_collection_modifyitems(self, config, items):
        done = [item for item in items if item.stash[_TEST_ID] in self.passed]
        items[:] = [item for item in items if item.stash[_TEST_ID] not in self.passed]
        config.hook.pytest_deselected(items=done)
        self.left_out = len(done)
        getattr(config, "workeroutput", {})["left_out"] = len(done)

    @pytest.hookimpl(wrapper=True, tryfirst=True)
    def pytest_runtest_makereport(self, item):
        report = yield
        reports = item.stash.setdefault(_REPORTS, [])
        reports.append(report)
        if report.when == "teardown":
            self._record(item.stash[_TEST_ID], reports)
        return report

    def _record(self, test_id, reports):
        outcome = next((report.outcome for report in reports if not report.passed), "passed")
        if outcome == "passed":
            _append(self.path, [test_id])
        seconds = sum(report.duration for report in reports)
        tracebacks = [indent(report.longreprtext, "| ") for report in reports if report.failed]
        _append(Path(f"{self.path}.log"), [f"{seconds:.2f} {outcome} {test_id}", *tracebacks])

    def pytest_sessionfinish(self, session, exitstatus):
        if exitstatus == pytest.ExitCode.NO_TESTS_COLLECTED and self.left_out:
            session.exitstatus = pytest.ExitCode.OK

    def pytest_terminal_summary(self, terminalreporter):
        if self.left_out:
            terminalreporter.write_line(f"Resumed: {self.left_out} tests had passed before.")


def _append(path, lines):
    with path.open("a", encoding="utf-8", errors="backslashreplace") as file:
        file.write("\n".join(lines) + "\n")


def pytest_addoption(parser):
    parser.addoption("--progress", metavar="FILE", help="record passed tests, and skip them later")


def pytest_configure(config):
    if path := config.getoption("progress"):
        config.pluginmanager.register(Progress(config, path))
