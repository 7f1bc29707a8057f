"""Validate that a message's fields round-trip through every database and broker."""

import re
from collections.abc import Mapping
from datetime import UTC, datetime
from functools import lru_cache
from hashlib import sha256

from postroom.codecs.revisions import REVISION, revision_of
from postroom.codecs.roundtrip import surrogate
from postroom.errors import InvalidMessage, Undecodable
from postroom.message import FIELDS, SENSITIVE, Message

MAX_ID_BYTES = 255
MAX_TYPE_BYTES = 255
MAX_TOPIC_BYTES = 255
MAX_KEY_BYTES = 512
MAX_CONTENT_TYPE_BYTES = 255
RESERVED = "postroom-"
"""The prefix of the header names reserved for Postroom."""


def check(message: Message) -> None:
    """Raise `InvalidMessage` unless every field makes the round trip unchanged."""
    if not isinstance(message.payload, bytes):
        raise InvalidMessage("payload must be bytes; encode it, or put the event itself")
    _check_text("id", message.id, MAX_ID_BYTES, empty="leave it out to get a new one")
    if not message.id.isprintable() or message.id != message.id.strip():
        raise InvalidMessage(
            f"id {message.id!r:.80} has a control character or surrounding spaces; remove them"
        )
    check_fields(message)


def check_fields(message: Message) -> None:
    """Check all fields except payload and id, which are valid when Postroom creates them."""
    names = message.type, message.content_type, message.topic
    try:
        _check_names_cached(*names)
    except TypeError:  # an unhashable value is not a string; report it uncached
        _check_names(*names)
    if message.key is not None:
        _check_text("key", message.key, MAX_KEY_BYTES, empty="use None for a message without a key")
    if message.version is not None:
        _check_version(message.version)
    if message.headers:
        _check_headers(message.headers)
        _check_revision(message)
    if message.deliver_at is not None or message.expires_at is not None:
        _check_times(message)


_HEADER_NAME = re.compile(r"[!-9;-~]+")
_SET_BY_PUT = frozenset({REVISION, SENSITIVE, FIELDS})
_VERSIONS = range(-(2**63), 2**63)


def _check_names(type_: object, content_type: object, topic: object) -> None:
    """Check the fields that have few distinct values, so that the result can be cached."""
    _check_text("type", type_, MAX_TYPE_BYTES)
    _check_text("content_type", content_type, MAX_CONTENT_TYPE_BYTES)
    if topic != "":
        _check_text("topic", topic, MAX_TOPIC_BYTES)


_check_names_cached = lru_cache(maxsize=1024)(_check_names)
"""Caches the combinations that passed."""


def _check_text(field: str, value: object, limit: int, *, empty: str = "give it a name") -> None:
    if not isinstance(value, str):
        raise InvalidMessage(f"{field} must be a string, not {type(value).__name__}")
    if not value:
        raise InvalidMessage(f"{field} is empty; {empty}")
    if "\0" in value:
        raise InvalidMessage(f"{field} contains NUL (U+0000), which databases cannot store")
    if value.isascii():
        size = len(value)
    else:
        try:
            size = len(value.encode())
        except UnicodeEncodeError as error:
            raise InvalidMessage(f"{field} {surrogate(error)}") from error
    if size > limit:
        raise InvalidMessage(f"{field} has {size} bytes in UTF-8, {limit} allowed")


def _check_version(version: object) -> None:
    if type(version) is not int or version not in _VERSIONS:
        raise InvalidMessage("version must be an int of at most 64 bits")


def _check_headers(headers: Mapping[str, str]) -> None:
    if not isinstance(headers, Mapping):
        raise InvalidMessage(f"headers must be a mapping, not {type(headers).__name__}")
    for name, value in headers.items():
        check_header_name(name)
        if not isinstance(value, str):
            raise InvalidMessage(
                f"header {name} must be a string, not {type(value).__name__}; use str"
            )
        if value:
            _check_text(f"header {name}", value, len(value) * 4)


def check_header_name(name: object, *, allow_reserved: bool = True) -> None:
    """Raise `InvalidMessage` for an invalid name; `allow_reserved` admits those that `put` sets."""
    if not isinstance(name, str) or not _HEADER_NAME.fullmatch(name):
        raise InvalidMessage(
            f"header name {name!r:.80} must be visible ASCII without spaces and colons"
        )
    if name.lower().startswith(RESERVED) and not (allow_reserved and name in _SET_BY_PUT):
        raise InvalidMessage(f"header {name}: names that begin with {RESERVED} are reserved")


def fit_text(text: str, max_bytes: int) -> str:
    """Escape NUL and truncate overlong text; a digest of the original keeps it distinct."""
    # A character takes at most four bytes, so short text needs no encoding to be measured.
    if "\0" not in text and len(text) * 4 <= max_bytes:
        return text
    encoded = text.encode("utf-8", "backslashreplace")
    if "\0" not in text and len(encoded) <= max_bytes:
        return text
    digest = sha256(encoded).hexdigest()
    readable = encoded.replace(b"\0", b"\\x00")[: max_bytes - len(digest) - 1]
    return f"{readable.decode('utf-8', 'ignore')}~{digest}"


def _check_revision(message: Message) -> None:
    try:
        revision_of(message)
    except Undecodable as error:
        raise InvalidMessage(error.reason) from None


def check_moment(field: str, moment: datetime) -> None:
    """Raise `InvalidMessage` unless this is an aware datetime that every database can store."""
    if not isinstance(moment, datetime):
        raise InvalidMessage(f"{field} must be a datetime, not {type(moment).__name__}")
    if moment.utcoffset() is None:
        raise InvalidMessage(f"{field} has no time zone; use datetime.now(UTC) + timedelta(…)")
    try:
        moment.astimezone(UTC)
    except OverflowError as error:
        raise InvalidMessage(
            f"{field} {moment} is outside of the years 1 to 9999 in UTC; "
            "leave it out for a message without such a limit"
        ) from error


def _check_times(message: Message) -> None:
    for field in ("deliver_at", "expires_at"):
        moment = getattr(message, field)
        if moment is not None:
            check_moment(field, moment)
    deliver_at, expires_at = message.deliver_at, message.expires_at
    if deliver_at is not None and expires_at is not None and expires_at <= deliver_at:
        raise InvalidMessage("expires_at is not after deliver_at: it could never be sent")
