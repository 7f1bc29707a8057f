"""Keep large payloads in S3, and send only the name of their object.

Copy this file into your project. Postroom's guide "Recipes" describes its use and its limits.
"""

import hashlib
import re
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass
from datetime import timedelta
from typing import Any

import msgspec
from botocore.config import Config
from botocore.exceptions import BotoCoreError, ClientError

from postroom import Codec, Message
from postroom.errors import CodecUnavailable, Undecodable

HEADER = "payload-object"
# With boto3's defaults, a hung request would keep a put's transaction open for minutes.
CLIENT_CONFIG = Config(connect_timeout=5, read_timeout=10, retries={"total_max_attempts": 2})

_LONGEST_REQUEST = timedelta(minutes=1)
_CHUNK_BYTES = 65_536
_OBJECT_NAME = re.compile(r"[0-9a-f]{64}/[0-9a-f]{64}")
_DELETED_OR_ARCHIVED = {"NoSuchKey", "InvalidObjectState"}


class ObjectUnreadable(Undecodable):
    """The message's object is missing, or has other content."""


class DownloadTooSlow(Undecodable):
    """The download took longer than `download_timeout`."""


@dataclass(frozen=True, kw_only=True)
class LargePayloads:
    """A bucket for the payloads that have more than `max_inline_bytes`."""

    client: Any
    """A boto3 client for S3, with `config=CLIENT_CONFIG`."""
    bucket: str
    prefix: str = "payloads/"
    max_inline_bytes: int = 200_000
    download_timeout: timedelta = timedelta(minutes=2)

    @property
    def codec(self) -> Codec:
        """The codec for `@message`."""
        return Codec(
            encode=self._encode,
            decode=self._decode,
            blocking=True,
            server_label="S3",
            # This timeout pauses the consumer, so a slow download must reach its own one first.
            decode_timeout=self.download_timeout + _LONGEST_REQUEST,
        )

    def erase(self, key: str) -> int:
        """Delete the objects of an ordering key, and return their number."""
        paginator = self.client.get_paginator("list_objects_v2")
        pages = paginator.paginate(Bucket=self.bucket, Prefix=self.prefix + _folder_of(key))
        paths = [listed["Key"] for page in pages for listed in page.get("Contents", [])]
        for path in paths:
            self.client.delete_object(Bucket=self.bucket, Key=path)
        return len(paths)

    def _encode(self, event: object, message: Message) -> bytes:
        payload = msgspec.json.encode(event)
        if len(payload) <= self.max_inline_bytes:
            message.headers.pop(HEADER, None)  # a handler may have copied it from another message
            return payload
        # Named by its content, so that a repeated put never changes an earlier message's object.
        name = _folder_of(message.key or "") + _digest(payload)
        with _translated_errors():
            self.client.put_object(Bucket=self.bucket, Key=self.prefix + name, Body=payload)
        message.headers[HEADER] = name
        # Unlike `{}`, this fails in a consumer that lacks the codec, also if fields have defaults.
        return b"null"

    def _decode(self, message: Message) -> bytes:
        name = message.headers.get(HEADER)
        if name is None:
            return message.payload
        if not _OBJECT_NAME.fullmatch(name):
            raise ObjectUnreadable(f"the header {HEADER} is not the name of a payload")
        with _translated_errors():
            payload = self._download(name)
        if not name.endswith(_digest(payload)):
            raise ObjectUnreadable("the object in S3 has changed since the put")
        return payload

    def _download(self, name: str) -> bytes:
        deadline = time.monotonic() + self.download_timeout.total_seconds()
        response = self.client.get_object(Bucket=self.bucket, Key=self.prefix + name)
        chunks = []
        with closing(response["Body"]) as body:
            for chunk in body.iter_chunks(_CHUNK_BYTES):
                if time.monotonic() >= deadline:
                    raise DownloadTooSlow(f"the download from S3 exceeded {self.download_timeout}")
                chunks.append(chunk)
        return b"".join(chunks)


@contextmanager
def _translated_errors() -> Iterator[None]:
    """Report an outage as `CodecUnavailable`; any other error would make a dead letter."""
    try:
        yield
    except ClientError as error:
        if error.response["Error"]["Code"] in _DELETED_OR_ARCHIVED:
            raise ObjectUnreadable(f"the object in S3 is deleted or archived: {error}") from error
        raise CodecUnavailable(f"S3 refused a request: {error}") from error
    except BotoCoreError as error:
        raise CodecUnavailable(f"S3 cannot be used: {error}") from error


def _folder_of(key: str) -> str:
    """Hash the key, which may be personal data."""
    return f"{_digest(key.encode())}/"


def _digest(data: bytes) -> str:
    return hashlib.sha256(data).hexdigest()
