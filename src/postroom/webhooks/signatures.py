"""Sign and verify the raw bytes of a webhook."""

import hmac
import json
import re
import time
from base64 import b64decode, b64encode
from collections.abc import Iterable, Iterator, Mapping, Sequence
from secrets import token_bytes
from typing import Any, Protocol
from urllib.parse import parse_qs

from postroom._internal.durations import Duration, to_timedelta
from postroom.errors import SettingsError
from postroom.message import Message
from postroom.webhooks.errors import WebhookRefused

_PREFIX = "whsec_"
_MIN_KEY_BYTES = 16
_UNTYPED = "webhook"


class Verifier(Protocol):
    """A sender's signature scheme.

    It may have the attributes `unique_ids` and `max_body_bytes`, as `GitHub` does.

    Set `unique_ids = False` if different deliveries can share an id. A different request with an id
    that is taken is then stored as `ID:DIGEST`.
    """

    def verify(self, headers: Mapping[str, str], body: bytes) -> Message | None:
        """Return the message to store, if any, or raise WebhookRefused; names are in lower case."""
        ...


def new_secret() -> str:
    """Return a secret for one endpoint."""
    return _PREFIX + b64encode(token_bytes(32)).decode()


class StandardWebhooks:
    """The scheme of standardwebhooks.com; the type is the body's `type`, or else `webhook`."""

    def __init__(self, *secrets: str, tolerance: Duration = "5m") -> None:
        """Accept any of the secrets, and timestamps within `tolerance` of this machine's clock."""
        self._keys = [_key(word) for secret in _checked(secrets) for word in secret.split()]
        self._tolerance = to_timedelta("tolerance", tolerance, SettingsError).total_seconds()

    def sign(self, message_id: str, body: bytes) -> dict[str, str]:
        """Return the headers of a request that is sent now, with a signature for each secret."""
        timestamp = str(int(time.time()))
        return {
            "webhook-id": message_id,
            "webhook-timestamp": timestamp,
            "webhook-signature": " ".join(self._signatures(message_id, timestamp, body)),
        }

    def verify(self, headers: Mapping[str, str], body: bytes) -> Message:
        """Return the message, under its `webhook-id` or `svix-id`."""
        is_svix = "svix-signature" in headers and "webhook-signature" not in headers
        prefix = "svix" if is_svix else "webhook"
        message_id, timestamp, given = (
            _header(headers, f"{prefix}-{name}") for name in ("id", "timestamp", "signature")
        )
        _require_recent(timestamp, self._tolerance)
        _require_match(given.split(), self._signatures(message_id, timestamp, body))
        kind = _fields(body).get("type")
        return Message(
            id=message_id, type=kind if kind and isinstance(kind, str) else _UNTYPED, payload=body
        )

    def _signatures(self, message_id: str, timestamp: str, body: bytes) -> Iterator[str]:
        signed = f"{message_id}.{timestamp}.".encode() + body
        return (
            "v1," + b64encode(hmac.digest(key, signed, "sha256")).decode() for key in self._keys
        )


class Stripe:
    """The header `Stripe-Signature`; the id and the type are those of the body."""

    def __init__(self, *secrets: str, tolerance: Duration = "5m") -> None:
        """Accept any of the secrets, and timestamps within `tolerance` of this machine's clock."""
        self._keys = [secret.strip().encode() for secret in _checked(secrets)]
        self._tolerance = to_timedelta("tolerance", tolerance, SettingsError).total_seconds()

    def verify(self, headers: Mapping[str, str], body: bytes) -> Message:
        """Return the event as a message."""
        parts = [part.strip() for part in _header(headers, "stripe-signature").split(",")]
        timestamp = next((part[2:] for part in parts if part.startswith("t=")), "")
        _require_recent(timestamp, self._tolerance)
        signed = f"{timestamp}.".encode() + body
        _require_match(
            parts, ("v1=" + hmac.digest(key, signed, "sha256").hex() for key in self._keys)
        )
        event = _fields(body)
        return Message(id=event.get("id", ""), type=event.get("type", ""), payload=body)


class GitHub:
    """The header `X-Hub-Signature-256`, which covers neither a time nor the delivery's id."""

    unique_ids = False
    """The deliveries of one event share an id, so a duplicate must also have the same body."""
    max_body_bytes = 25 * 2**20
    """The most that GitHub sends, and so the receiver's default."""

    def __init__(self, *secrets: str) -> None:
        """Accept any of the secrets."""
        self._keys = [secret.encode() for secret in _checked(secrets)]

    def verify(self, headers: Mapping[str, str], body: bytes) -> Message | None:
        """Return the message, with the type in `X-GitHub-Event`; None for a ping."""
        expected = ("sha256=" + hmac.digest(key, body, "sha256").hex() for key in self._keys)
        _require_match([_header(headers, "x-hub-signature-256")], expected)
        if (kind := _header(headers, "x-github-event")) == "ping":
            return None
        if body.startswith(b"payload="):  # GitHub's default content type is a form
            body = "".join(parse_qs(body.decode(errors="replace")).get("payload", ())).encode()
        return Message(id=_header(headers, "x-github-delivery"), type=kind, payload=body)


def _checked(secrets: Sequence[str]) -> Sequence[str]:
    if not secrets or not all(isinstance(secret, str) and secret.strip() for secret in secrets):
        raise SettingsError("a webhook secret is missing, empty or no string; is its variable set?")
    return secrets


def _key(secret: str) -> bytes:
    text = secret.removeprefix(_PREFIX).rstrip("=")
    try:
        key = b64decode(text + "=" * (-len(text) % 4), validate=True)
    except ValueError:
        key = b""
    if len(key) < _MIN_KEY_BYTES:
        raise SettingsError(
            f"a webhook secret must be {_PREFIX} and the base64 of at least {_MIN_KEY_BYTES} "
            "bytes; postroom.webhooks.new_secret() makes one"
        )
    return key


def _header(headers: Mapping[str, str], name: str) -> str:
    if not (value := headers.get(name, "").strip()) or not value.isascii():
        raise WebhookRefused(f"the header {name} is missing or not ASCII")
    return value


def _require_recent(timestamp: str, tolerance: float) -> None:
    if not re.fullmatch(r"[0-9]{1,12}", timestamp) or abs(time.time() - int(timestamp)) > tolerance:
        raise WebhookRefused(f"the timestamp is not within {tolerance:g} s of this server's clock")


def _require_match(given: Sequence[str], expected: Iterable[str]) -> None:
    if not any(hmac.compare_digest(ours, theirs) for ours in expected for theirs in given):
        raise WebhookRefused("the signature does not match", 401)


def _fields(body: bytes) -> Mapping[str, Any]:
    try:
        document = json.loads(body)
    except ValueError, RecursionError:
        return {}
    return document if isinstance(document, dict) else {}
