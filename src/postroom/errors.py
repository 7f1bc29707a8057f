"""Every error that Postroom raises.

PostroomError
├── PutRefused                  the outbox refused the message and wrote nothing
│   ├── NoTransaction           no open transaction to join
│   ├── InvalidMessage          a field would not survive a round trip unchanged
│   └── MessageTooLarge         over the byte limit of a message or of a call
├── Undecodable                 a stored or received payload cannot be decoded
├── HandlerNeverEnded           the process died on every start of the handler
├── HandlerTimeout              the handler ran longer than its timeout
├── UnknownType                 the consumer has no handler for this type or revision
├── StoreError
│   ├── StoreUnavailable        down, locked or read-only: wait and try again
│   └── SchemaMismatch          tables missing, older or newer than this version
├── BrokerError                 one publish was not confirmed
│   ├── BrokerUnavailable       nothing was sent; the message is not at fault
│   │   └── TopologyMissing     an exchange, queue, stream or group does not exist
│   ├── NotAttempted            not sent because an earlier message of its key was refused
│   ├── OutcomeUnknown          sent but not confirmed: may have arrived
│   ├── RefusedForNow           the broker refused this message temporarily
│   └── RefusedForGood          the broker refused this message permanently
├── DeliveryLost                the broker reassigned the delivery to another consumer
└── SettingsError               a setting is unknown, missing or invalid
"""


class PostroomError(Exception):
    """The base class of Postroom's errors."""

    @property
    def reason(self) -> str:
        """The message alone, in a form that any database can store."""
        return printable(str(self))


def printable(text: str) -> str:
    """Return the text in a form that any database or log accepts.

    NUL and lone surrogates become backslash escapes, and very long texts are truncated, so that
    recording an error never fails because of its text.
    """
    safe = text.replace("\0", "\\x00").encode("utf-8", "backslashreplace").decode("utf-8")
    if len(safe) <= _LONGEST_REASON:
        return safe
    return f"{safe[:_LONGEST_REASON]}… ({len(safe)} characters)"


_LONGEST_REASON = 4000


class PutRefused(PostroomError):
    """The outbox refused the message and wrote nothing to the caller's transaction."""


class NoTransaction(PutRefused):
    """The connection has no open transaction that the message could join.

    `opening` is the code that opens one, if that is all that is missing.
    """

    def __init__(self, reason: str, *, opening: str | None = None) -> None:
        """Store `opening` separately, for callers that need a different error message."""
        super().__init__(reason)
        self.opening = opening


class InvalidMessage(PutRefused, ValueError):
    """A field of the message would not survive a round trip unchanged."""


class MessageTooLarge(PutRefused, ValueError):
    """The message, or all messages of one call together, exceed the byte limit."""


class Undecodable(PostroomError):
    """The payload cannot be decoded as its message type."""


class HandlerNeverEnded(PostroomError):
    """The process died several times while handling this message."""


class HandlerTimeout(PostroomError):
    """The handler ran longer than its `timeout`; its transaction was rolled back."""


class UnknownType(PostroomError):
    """The consumer has no handler for this type or revision; a newer deployment may have one."""


class StoreError(PostroomError):
    """A database operation failed."""


class StoreUnavailable(StoreError):
    """The database is down, locked or read-only; the same call may succeed later."""


class SchemaMismatch(StoreError):
    """The tables are missing or belong to another version of Postroom."""


class BrokerError(PostroomError):
    """The broker did not confirm a message; the subclass identifies the cause."""


class BrokerUnavailable(BrokerError):
    """Nothing was sent: the broker is down, blocked, read-only or refuses connections."""


class TopologyMissing(BrokerUnavailable):
    """The broker is reachable, but an exchange, queue, stream or group does not exist."""


class NotAttempted(BrokerError):
    """Not sent, because an earlier message of the same key was not confirmed."""


class OutcomeUnknown(BrokerError):
    """The message was sent but not confirmed; the broker may or may not have it.

    `error_reply` is the broker's error text, if it closed the connection with one (RabbitMQ closes
    the channel on some messages). `timed_out` is true if no reply came at all.
    """

    def __init__(
        self, reason: str, *, error_reply: str | None = None, timed_out: bool = False
    ) -> None:
        """Record the broker's error reply, if any."""
        super().__init__(reason)
        self.error_reply = error_reply
        self.timed_out = timed_out


class RefusedForNow(BrokerError):
    """The broker refused this message temporarily (negative confirm, unroutable).

    `no_subscribers` is true if the only reason is that its topic has no subscribers.
    """

    no_subscribers: bool = False

    def __init__(self, *args: object, no_subscribers: bool = False) -> None:
        """Take the reason, as any exception does."""
        super().__init__(*args)
        self.no_subscribers = no_subscribers


class RefusedForGood(BrokerError):
    """The broker refused this message permanently (too large, or cannot be encoded)."""


class DeliveryLost(PostroomError):
    """The delivery's lease expired, and the broker reassigned it to another consumer."""


class SettingsError(PostroomError):
    """A setting is unknown, missing or has a value that cannot be used."""
