"""Every error that Postroom raises.

PostroomError
├── PutRefused                  the message was not written; nothing is half done
│   ├── NoTransaction           no open transaction to join
│   ├── InvalidMessage          a field that could not make the round trip unchanged
│   └── MessageTooLarge         over the byte limit of a message or of a call
├── Undecodable                 bytes at rest or on the wire that the codec cannot read
├── HandlerNeverEnded           each start of the handler ended the process instead
├── HandlerTimeout              the handler ran longer than its timeout
├── UnknownType                 a type, or a revision of it, that this consumer does not know
├── StoreError
│   ├── StoreUnavailable        down, locked or read-only: wait and try again
│   └── SchemaMismatch          tables missing, older or newer than this version
├── BrokerError                 what became of one publish that was not confirmed
│   ├── BrokerUnavailable       nothing was sent; nobody's fault
│   │   └── TopologyMissing     the broker is up, and what it needs was not made
│   ├── NotAttempted            not sent because an earlier message of its key was refused
│   ├── OutcomeUnknown          sent, and no answer came: may have arrived
│   ├── RefusedForNow           the broker said no to this message; may pass later
│   └── RefusedForGood          the broker can never take this message
├── DeliveryLost                the broker gave the delivery to another consumer meanwhile
└── SettingsError               settings that cannot be used
"""


class PostroomError(Exception):
    """The root of all errors raised by Postroom."""

    @property
    def reason(self) -> str:
        """The message alone, in a form that any database can store."""
        return printable(str(self))


def printable(text: str) -> str:
    """Return the text in a form that any database and any log can take.

    NUL and lone surrogates become backslash escapes, and very long texts are cut: recording an
    error must never fail because of what the error says.
    """
    safe = text.replace("\0", "\\x00").encode("utf-8", "backslashreplace").decode("utf-8")
    if len(safe) <= _LONGEST_REASON:
        return safe
    return f"{safe[:_LONGEST_REASON]}… ({len(safe)} characters)"


_LONGEST_REASON = 4000


class PutRefused(PostroomError):
    """The outbox did not take the message; the caller's transaction holds no trace of it."""


class NoTransaction(PutRefused):
    """The connection has no open transaction that the message could join.

    `opening` is what opens one, where that is all that is missing.
    """

    def __init__(self, reason: str, *, opening: str | None = None) -> None:
        """Keep the cure apart for those whom another one would harm."""
        super().__init__(reason)
        self.opening = opening


class InvalidMessage(PutRefused, ValueError):
    """A field of the message could not make the round trip unchanged."""


class MessageTooLarge(PutRefused, ValueError):
    """The message, or all messages of one call together, exceed the byte limit."""


class Undecodable(PostroomError):
    """The payload cannot be read as the type that its name stands for."""


class HandlerNeverEnded(PostroomError):
    """The message was started several times, and each time the process ended before the handler."""


class HandlerTimeout(PostroomError):
    """The handler ran longer than its `timeout`; its transaction was rolled back."""


class UnknownType(PostroomError):
    """No handler of this consumer knows the type, or this revision of it; a newer worker may."""


class StoreError(PostroomError):
    """The database could not do what was asked."""


class StoreUnavailable(StoreError):
    """The database is down, locked or read-only; the same call may succeed later."""


class SchemaMismatch(StoreError):
    """The tables are missing or belong to another version of Postroom."""


class BrokerError(PostroomError):
    """One message was not confirmed by the broker; the subclass says whose fault it was."""


class BrokerUnavailable(BrokerError):
    """Nothing was sent: the broker is down, blocked, read-only or refuses connections."""


class TopologyMissing(BrokerUnavailable):
    """The broker answers, but an exchange, a queue, a stream or a group in it does not exist."""


class NotAttempted(BrokerError):
    """Not sent, because an earlier message of the same key was not confirmed."""


class OutcomeUnknown(BrokerError):
    """The message was sent and no answer came back; the broker may or may not have it.

    `error_reply` is the broker's own error text when it ended the connection with one
    (RabbitMQ closes the channel on some messages); `timed_out` says that nothing came at all.
    """

    def __init__(
        self, reason: str, *, error_reply: str | None = None, timed_out: bool = False
    ) -> None:
        """Keep what the broker said, if it said anything."""
        super().__init__(reason)
        self.error_reply = error_reply
        self.timed_out = timed_out


class RefusedForNow(BrokerError):
    """The broker refused this one message (negative confirm, unroutable); it may pass later.

    `no_subscribers` means that the only reason is that nothing subscribes to its topic.
    """

    no_subscribers: bool = False

    def __init__(self, *args: object, no_subscribers: bool = False) -> None:
        """Take the reason, as any exception does."""
        super().__init__(*args)
        self.no_subscribers = no_subscribers


class RefusedForGood(BrokerError):
    """The broker can never take this message (larger than its limit, cannot be encoded)."""


class DeliveryLost(PostroomError):
    """The delivery is no longer ours: its lease ended and the broker gave it to another."""


class SettingsError(PostroomError):
    """A setting is unknown, missing or has a value that cannot be used."""
