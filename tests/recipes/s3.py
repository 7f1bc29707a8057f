"""An S3 client with dummy credentials, for a server on loopback."""

import boto3
from botocore.config import Config

from examples.recipes.large_payloads import CLIENT_CONFIG

_SESSION = boto3.Session("test", "dummy-secret", region_name="us-east-1")


def client_for(endpoint):
    without_retries = Config(retries={"total_max_attempts": 1}, proxies={})
    return _SESSION.client("s3", endpoint_url=endpoint, config=CLIENT_CONFIG.merge(without_retries))


def object_paths(storage):
    listing = storage.client.list_objects_v2(Bucket=storage.bucket)
    return [listed["Key"] for listed in listing.get("Contents", [])]
