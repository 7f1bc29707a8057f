"""Classify the SDK's errors, and explain them without secrets."""

from azure.servicebus.exceptions import (
    MessagingEntityNotFoundError,
    ServiceBusAuthenticationError,
    ServiceBusAuthorizationError,
    ServiceBusServerBusyError,
    SessionLockLostError,
)

from postroom._internal.credentials import REFUSED
from postroom._internal.redact import redacted
from postroom.broker import APPLY
from postroom.brokers.servicebus.names import ASK_OWNER, Source
from postroom.errors import BrokerUnavailable, TopologyMissing

THROTTLE_PAUSE = 2.0
"""Seconds that Azure asks a throttled client to wait."""
_NOT_FOUND = 404
_REFUSALS = frozenset(
    {"amqp:not-allowed", "com.microsoft:argument-error", "com.microsoft:argument-out-of-range"}
)


class TokenRefused(ServiceBusAuthenticationError):
    """The service refused the token, and not because the entity is missing."""


def token_error(refusal: str) -> Exception:
    """Return the error for the AMQP condition with which the service refused a token."""
    if refusal == "amqp:not-found":
        return MessagingEntityNotFoundError()
    if refusal == "com.microsoft:server-busy":
        return ServiceBusServerBusyError()
    return TokenRefused(message=refusal)


def is_missing(error: BaseException) -> bool:
    """Return whether the entity does not exist; Azure may already say so when given the token."""
    inner = getattr(error, "inner_exception", None)
    return (
        isinstance(error, MessagingEntityNotFoundError)
        or getattr(inner, "status_code", None) == _NOT_FOUND
    )


def may_be_missing(error: BaseException) -> bool:
    """Return whether a token was refused for an unknown cause: a wrong key or a missing entity."""
    status = getattr(getattr(error, "inner_exception", None), "status_code", None)
    return type(error) is ServiceBusAuthenticationError and status is None


def is_throttled(error: BaseException) -> bool:
    """Return whether the service refused the request only because it is busy."""
    return isinstance(error, ServiceBusServerBusyError)


def is_detached(error: BaseException) -> bool:
    """Return whether the service took a receiver's messages back, while the connection works."""
    # If the SDK has already read the detach frame, it does not tell the cause.
    inner = getattr(error, "inner_exception", None)
    return isinstance(error, SessionLockLostError) or "Link already closed" in str(inner)


def is_refusal(error: BaseException) -> bool:
    """Return whether the service found the request itself invalid."""
    return condition(error) in _REFUSALS


def condition(error: BaseException) -> str:
    """Return the AMQP error condition; empty if there is none."""
    found = getattr(getattr(error, "inner_exception", None), "condition", None)
    found = getattr(found, "value", found)
    return found.decode("ascii", "replace") if isinstance(found, bytes) else str(found or "")


def text_of(error: BaseException) -> str:
    """Return the error's message on one line."""
    if isinstance(error, TimeoutError):
        return "it did not answer in time"
    inner = getattr(error, "inner_exception", None)
    text = getattr(inner, "description", None) or inner or error
    if isinstance(text, bytes):
        text = text.decode("utf-8", "replace")
    return redacted(" ".join(str(text).split())[:600]).rstrip(".") or type(error).__name__


def unavailable(error: BaseException, place: str, entity: object, right: str) -> BrokerUnavailable:
    """Explain why the entity cannot be used; `right` is the one that this use needs."""
    if isinstance(error, BrokerUnavailable):
        return error
    if isinstance(inner := getattr(error, "inner_exception", None), BrokerUnavailable):
        return BrokerUnavailable(inner.reason)  # from the credential
    if is_missing(error):
        fix = ASK_OWNER if isinstance(entity, Source) and entity.is_foreign else APPLY
        return TopologyMissing(f"{place} has no {entity}: {fix}")
    text = text_of(error)
    if isinstance(error, ServiceBusAuthenticationError):
        return BrokerUnavailable(
            f"{place} {REFUSED} for {entity}: {text}; check the policy's name and "
            "key, or the identity's tenant"
            + (", and that the entity exists" if may_be_missing(error) else "")
            + "; a policy of one queue or topic needs EntityPath, or the option entity"
        )
    if isinstance(error, ServiceBusAuthorizationError):
        role = {"Send": "Sender", "Listen": "Receiver"}[right]
        return BrokerUnavailable(
            f"{place} denies access to {entity}: {text}; grant the right {right}, or the role "
            f"Azure Service Bus Data {role}"
        )
    state = " is throttling requests" if is_throttled(error) else f", {entity}"
    return BrokerUnavailable(f"{place}{state}: {text}")


def cannot_receive(
    error: BaseException, place: str, source: Source, *, sessions: bool
) -> BrokerUnavailable:
    """Explain a receiver's error, which may mean that an option does not fit the entity."""
    refusal = text_of(error).lower() if is_refusal(error) else ""
    if "session" in refusal and not sessions:
        return BrokerUnavailable(f"{source} requires sessions: remove the option sessions=false")
    if "session" in refusal:
        alternative = "" if source.is_foreign else ", or create it again with sessions"
        return BrokerUnavailable(
            f"{source} does not use sessions: add the option sessions=false, which gives up the "
            f"order per key{alternative}"
        )
    if "topic" in refusal and source.is_queue:
        fix = (
            "name it in Source(topics=...)"
            if source.is_foreign
            else "remove it from the option queues"
        )
        return BrokerUnavailable(f"{source.topic} is a topic: {fix}")
    return unavailable(error, place, source, "Listen")
