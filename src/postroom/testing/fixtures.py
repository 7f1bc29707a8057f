"""Opt-in pytest fixtures: put `pytest_plugins = ["postroom.testing.fixtures"]` in conftest.py."""

import pytest

from postroom.testing.recording import RecordingOutbox, SyncRecordingOutbox


@pytest.fixture
def recording_outbox() -> RecordingOutbox:
    """Return an empty fake outbox for an async use case."""
    return RecordingOutbox()


@pytest.fixture
def sync_recording_outbox() -> SyncRecordingOutbox:
    """Return an empty fake outbox for a synchronous use case."""
    return SyncRecordingOutbox()
