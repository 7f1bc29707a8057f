"""Classify the errors of the SDK, and those of single entries in a batch."""

import re
from collections.abc import Mapping
from http import HTTPStatus
from typing import Any

from botocore import exceptions

from postroom._internal.credentials import REFUSED
from postroom._internal.printable import printable
from postroom.errors import BrokerUnavailable, ListingUnavailable, TopologyMissing


class NotFound(TopologyMissing):
    """The queue, topic or subscription does not exist."""


class AccessDenied(ListingUnavailable):
    """The credentials are valid, but no policy allows this action."""


class CredentialsRefused(BrokerUnavailable):
    """There are no credentials, or they are wrong or have expired."""


class Throttled(BrokerUnavailable):
    """The request had no effect, and may be repeated later."""


class DestinationUnusable(BrokerUnavailable):
    """One queue or topic takes no message, as when its encryption key cannot be used."""


class ServerError(BrokerUnavailable):
    """The service or a proxy failed; the request may have taken effect."""


class ConnectionLost(BrokerUnavailable):
    """No complete response arrived; the request may have taken effect."""


class TimedOut(BrokerUnavailable):
    """No response arrived in time; the request may have taken effect."""


class InvalidRequest(BrokerUnavailable):
    """The service refused a parameter, such as an expired receipt handle."""


class InvalidMessage(InvalidRequest):
    """The message or batch is too large, or has forbidden characters."""


_BY_CODE: tuple[tuple[str, type[BrokerUnavailable]], ...] = (
    ("throttl|overlimit|toomanyrequests|requestlimitexceeded|^429$", Throttled),
    (r"(^|\.)kms|disabled|unsupportedoperation|invalidaddress", DestinationUnusable),
    ("token|signature|security|accesskey|unrecognizedclient|requestexpired", CredentialsRefused),
    ("nonexistentqueue|queuedoesnotexist|notfound", NotFound),
    ("accessdenied|authorizationerror", AccessDenied),
    ("batchrequesttoolong|invalidmessagecontents|^413$", InvalidMessage),
    ("parameter|attribute|receipthandle|notinflight|validation", InvalidRequest),
)
"""The same error has different codes in SQS's two protocols and in SNS."""
_TOO_LARGE = re.compile(r"message must be shorter than|message ?too ?long", re.IGNORECASE)
_QUOTABLE = (exceptions.ProfileNotFound, exceptions.PartialCredentialsError, exceptions.SSLError)
"""Other errors may quote a header, a proxy's password or the output of a credential process."""
_MAX_TEXT = 500


def of_entry(entry: Mapping[str, Any], request: str) -> BrokerUnavailable:
    """Return the error for a failed entry of a batch."""
    return _of_reply(entry, request, InvalidRequest if entry.get("SenderFault") else ServerError)


def of_request(error: Exception, request: str) -> BrokerUnavailable:
    """Return the error for an exception of the SDK."""
    if isinstance(error, exceptions.ClientError):
        status = error.response.get("ResponseMetadata", {}).get("HTTPStatusCode", 0)
        default = ServerError if status >= HTTPStatus.INTERNAL_SERVER_ERROR else BrokerUnavailable
        if error.operation_name.startswith(("AssumeRole", "GetRoleCredentials")):
            code = error.response.get("Error", {}).get("Code")
            reason = f"{request}: {error.operation_name} failed with {code}"
            if _kind_of(str(code), default) in (CredentialsRefused, AccessDenied):
                reason += f": AWS {REFUSED}"
            return CredentialsRefused(reason)
        return _of_reply(error.response.get("Error", {}), request, default)
    if isinstance(error, exceptions.NoCredentialsError):
        return CredentialsRefused(
            f"{request}: there are no AWS credentials: attach a role, or set AWS_PROFILE, or "
            "AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY"
        )
    if isinstance(error, exceptions.ReadTimeoutError | TimeoutError):
        return TimedOut(f"{request}: no response in time")
    if isinstance(error, exceptions.HTTPClientError):
        return ConnectionLost(f"{request}: the connection was lost")
    cause = str(error) if isinstance(error, _QUOTABLE) else type(error).__name__
    if isinstance(error, exceptions.ConnectionError):
        cause = f"cannot connect ({cause})"
    return BrokerUnavailable(f"{request}: {cause}")


def _kind_of(code: str, default: type[BrokerUnavailable]) -> type[BrokerUnavailable]:
    return next((kind for pattern, kind in _BY_CODE if re.search(pattern, code.lower())), default)


def _of_reply(
    reply: Mapping[str, Any], request: str, default: type[BrokerUnavailable]
) -> BrokerUnavailable:
    code, text = str(reply.get("Code") or "an error"), str(reply.get("Message") or "")
    kind = _kind_of(code, default)
    if kind is CredentialsRefused:
        # The service's text quotes the signed headers, which include the session token.
        text = f"AWS {REFUSED}; check the credentials, the region and this machine's clock"
    elif _TOO_LARGE.search(f"{code} {text}"):
        kind = InvalidMessage
    return kind(printable(f"{request}: {code}: {text[:_MAX_TEXT]}".removesuffix(": ")))
