from contextlib import AsyncExitStack

import pytest

from tests.brokers.sqs.fixtures import Account
from tests.support.servers import needed, sns_servers, sqs_servers


@pytest.fixture
def quick_retries(monkeypatch):
    monkeypatch.setattr("postroom.brokers.sqs.client._RETRY_DELAYS", (0, 0))


@pytest.fixture(params=needed(sqs_servers(), "ElasticMQ"))
async def sqs(request, quick_retries):  # noqa: ARG001
    """ElasticMQ, where every topic is a queue."""
    async with AsyncExitStack() as stack:
        yield Account(request.param.url, stack, queues=["*"])


@pytest.fixture(params=needed(sns_servers(), "moto"))
async def sns(request, quick_retries):  # noqa: ARG001
    """Moto, which has SNS and policies, but cannot be trusted with limits."""
    async with AsyncExitStack() as stack:
        yield Account(request.param.url, stack)
