"""A test whose id says uvloop really runs under uvloop, with its fixtures."""

import asyncio

import pytest
import uvloop

from postroom.testing.conformance.broker_stage import BrokerHooks
from postroom.testing.conformance.stage import StoreHooks
from tests.conftest import pytest_asyncio_loop_factories


@pytest.fixture
async def fixture_loop():
    return asyncio.get_running_loop()


@pytest.mark.both_loops
async def test_the_loop_is_the_one_in_the_test_id(request, fixture_loop):
    expected = {"asyncio": asyncio.BaseEventLoop, "uvloop": uvloop.Loop}[request.node.callspec.id]

    assert isinstance(asyncio.get_running_loop(), expected)
    assert fixture_loop is asyncio.get_running_loop()


class BothLoops:
    async def test_the_suite_runs_under_both_loops(self, request):
        assert list(pytest_asyncio_loop_factories(request.node)) == ["asyncio", "uvloop"]


class TestBrokerSuites(BothLoops, BrokerHooks):
    pass


class TestStoreSuites(BothLoops, StoreHooks):
    pass
