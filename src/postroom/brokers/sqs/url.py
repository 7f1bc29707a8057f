"""Parse `sqs://REGION` and the endpoint. No error quotes either, because it may hold a secret."""

import re
from dataclasses import dataclass, field
from urllib.parse import unquote

from postroom.errors import SettingsError

_URL = re.compile(r"(?i:sqs)://(?:([^:@/]*)(?::([^@/]*))?@)?([^@]*?)/?")
_REGION = re.compile(r"[a-z]+(?:-[a-z]+)*(?:-?[0-9]+)?")
_ENDPOINT = re.compile(r"https?://([\w.-]+|\[[0-9a-fA-F:]+\])(:[0-9]{1,5})?(/[\w./-]*)?", re.ASCII)
_QUEUE = re.compile(r"(https?://[^/@\s]+(/[\w.-]+)*/)?[\w-]{1,80}(\.fifo)?", re.ASCII)
_QUEUE_REGION = re.compile(r"https?://sqs\.([a-z0-9-]+)\.amazonaws\.")


@dataclass(frozen=True, slots=True, kw_only=True)
class Address:
    """Where to connect, and the URL's credentials."""

    region: str
    endpoint: str | None
    access_key: str | None = field(repr=False)
    secret_key: str | None = field(repr=False)

    @property
    def place(self) -> str:
        """The endpoint or the region, safe to print."""
        return self.endpoint or f"AWS region {self.region}"


def check_queue(queue: str, region: str, option: str = "Source(queue=...)") -> None:
    """Raise SettingsError unless this is the name or URL of a queue in the region."""
    if not _QUEUE.fullmatch(queue):
        raise SettingsError(f"{option} must be the name or URL of an SQS queue, not its ARN")
    if (match := _QUEUE_REGION.match(queue)) and match[1] != region:
        raise SettingsError(
            f"{option} is in {match[1]}, but the broker in {region}; use sqs://{match[1]}"
        )


def is_queue_address(text: str) -> bool:
    """Return whether the text is a valid name or URL of a queue."""
    return _QUEUE.fullmatch(text) is not None


def parse(url: str, endpoint: str | None = None) -> Address:
    """Raise ValueError for an invalid URL or endpoint."""
    if "?" in url:
        raise ValueError(
            "give SqsBroker its options as keyword arguments, or pass the whole URL to "
            "postroom.drivers.open_broker(url, session=...)"
        )
    match = _URL.fullmatch(url.strip())
    if match is None or not _REGION.fullmatch(match[3]) or match[3] == "localhost":
        raise ValueError(
            "the URL must name only a region, as in sqs://eu-west-1; give a queue in the option "
            "queues, and a server as in endpoint=http://localhost:9324"
        )
    access_key, secret_key = (unquote(part) if part else None for part in match.group(1, 2))
    if (access_key is None) != (secret_key is None):
        raise ValueError("give both the access key id and the secret access key, or neither")
    if endpoint is not None and not _ENDPOINT.fullmatch(endpoint):
        raise ValueError(
            "endpoint must be a URL without credentials, such as http://localhost:9324"
        )
    return Address(region=match[3], endpoint=endpoint, access_key=access_key, secret_key=secret_key)
