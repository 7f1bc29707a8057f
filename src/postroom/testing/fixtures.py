"""Opt-in pytest fixtures.

Call `app_fixture` in conftest.py. For the others, write there
`pytest_plugins = ["postroom.testing.fixtures"]`.
"""

import os
from collections.abc import Iterator
from contextlib import ExitStack
from functools import cache
from typing import Any

import pytest

from postroom.app import Postroom
from postroom.errors import SettingsError
from postroom.testing.dual_writes import DualWriteDetector
from postroom.testing.harness import Harness
from postroom.testing.recording import RecordingOutbox, SyncRecordingOutbox

_isolated = ExitStack()


def app_fixture(
    app: Postroom, *, engine: object = None, autouse: bool = False, eager: bool = False
) -> Any:
    """Return a fixture with a new `Harness` for each test; assign it to a name in conftest.py.

    The application is isolated from now on, so that fixtures of a wider scope, and tests without
    this one, do not reach its broker either.
    """
    if "PYTEST_VERSION" not in os.environ:
        raise SettingsError(
            "app_fixture() stops the application from sending: call it only in conftest.py, under "
            "pytest"
        )
    outer = Harness(app, engine=engine)
    outer._isolate(_isolated)

    @cache
    def disconnect_at_end(config: pytest.Config) -> None:
        config.add_cleanup(outer._puts.store.close)

    def harness(pytestconfig: pytest.Config) -> Iterator[Harness]:
        disconnect_at_end(pytestconfig)
        with Harness(app, eager=eager) as entered:
            yield entered

    return pytest.fixture(harness, autouse=autouse)


@pytest.fixture
def no_dual_writes() -> Iterator[DualWriteDetector]:
    """Run the test in a `DualWriteDetector`, which reports at teardown."""
    __tracebackhide__ = True
    with DualWriteDetector() as detector:
        yield detector


@pytest.fixture
def recording_outbox() -> RecordingOutbox:
    """Return an empty fake outbox for an async use case."""
    return RecordingOutbox()


@pytest.fixture
def sync_recording_outbox() -> SyncRecordingOutbox:
    """Return an empty fake outbox for a synchronous use case."""
    return SyncRecordingOutbox()
