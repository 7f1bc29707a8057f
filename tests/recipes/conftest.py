"""The recipes run with a consumer on SQLite, in the shops of the command line's tests."""

from contextlib import closing
from urllib.parse import parse_qs, urlsplit
from uuid import uuid4

import pytest

from tests.cli.conftest import empty_shop, postgresql
from tests.consumer.conftest import simple
from tests.support.servers import needed, sns_servers

__all__ = ["empty_shop", "postgresql", "simple"]


@pytest.fixture(params=needed(sns_servers(), "moto"))
def s3_endpoint(request):
    """The address of moto on loopback."""
    (endpoint,) = parse_qs(urlsplit(request.param.url).query)["endpoint"]
    return endpoint


@pytest.fixture
def storage(s3_endpoint):
    """An empty bucket, for the payloads of more than 100 bytes."""
    from examples.recipes.large_payloads import LargePayloads  # noqa: PLC0415 - boto3 is slow
    from tests.recipes.s3 import client_for, object_paths  # noqa: PLC0415

    with closing(client_for(s3_endpoint)) as client:
        storage = LargePayloads(client=client, bucket=uuid4().hex, max_inline_bytes=100)
        client.create_bucket(Bucket=storage.bucket)
        yield storage
        for path in object_paths(storage):
            client.delete_object(Bucket=storage.bucket, Key=path)
        client.delete_bucket(Bucket=storage.bucket)
