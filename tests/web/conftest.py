"""A console on the system of the operations tests."""

import pytest

from tests.operations.conftest import system
from tests.web.visitor import console_of, visiting

__all__ = ["system"]


@pytest.fixture
async def visitor(system):
    """An operator."""
    async with visiting(console_of(system.postroom)) as found:
        yield found
