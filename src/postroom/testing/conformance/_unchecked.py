"""Report the guarantees that a run did not check because the subclass lacks a hook."""

from typing import NoReturn

import pytest

_PREFIX = "not checked: "
_PLUGIN = "postroom-unchecked"


def skip_unchecked(guarantee: str, *, hook: str) -> NoReturn:
    """Skip the test, naming the guarantee and the hook that it needs."""
    pytest.skip(f"{_PREFIX}{guarantee} (define `{hook}`)")


class _Summary:
    """A pytest plugin; without it, the reasons of skips appear only with `-rs`."""

    def pytest_terminal_summary(self, terminalreporter: pytest.TerminalReporter) -> None:
        lines = set()
        for report in terminalreporter.stats.get("skipped", ()):
            reason = str(report.longrepr[-1]).removeprefix("Skipped: ")
            if reason.startswith(_PREFIX):
                suite = report.nodeid.partition("[")[0].split("::")[-2]
                lines.add(f"{suite}: {reason}")
        for line in sorted(lines):
            terminalreporter.write_line(line, yellow=True)


class ReportsUnchecked:
    """A base for tests that call `skip_unchecked`."""

    @pytest.fixture(autouse=True)
    def _report_unchecked(self, pytestconfig: pytest.Config) -> None:
        if not pytestconfig.pluginmanager.has_plugin(_PLUGIN):
            pytestconfig.pluginmanager.register(_Summary(), _PLUGIN)
