"""The shop of the operations tests, with a monitor that reads anew for each request."""

import pytest

from tests.observe.monitored import monitored
from tests.operations.conftest import system

__all__ = ["system"]


@pytest.fixture(autouse=True)
def _no_reuse(monkeypatch):
    monkeypatch.setattr("postroom.operations.status.monitor._REUSE", 0)
    monkeypatch.setattr("postroom.operations.status.monitor._INTERVAL", 3600)


@pytest.fixture
async def endpoint(system):
    async with monitored(system.postroom) as served:
        yield served
