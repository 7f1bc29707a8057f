"""Every error that Postroom raises.

PostroomError
├── PutRefused                  the outbox refused the message and wrote nothing
│   ├── NoTransaction           no open transaction to join
│   ├── InvalidMessage          a field would not survive a round trip unchanged
│   └── MessageTooLarge         over the byte limit of a message or of a call
├── Undecodable                 a stored or received payload cannot be decoded
├── CodecUnavailable            a codec cannot reach its server, such as a schema registry
├── HandlerNeverEnded           the process died on every start of the handler
├── HandlerTimeout              the handler ran longer than its timeout
├── RetryAfter                  raised by a handler to delay its retry; in `postroom`
├── UnknownType                 the consumer has no handler for this type or revision
├── StoreError
│   ├── StoreUnavailable        down, locked or read-only: wait and try again
│   └── SchemaMismatch          tables missing, older or newer than this version
├── BrokerError                 one publish was not confirmed
│   ├── BrokerUnavailable       nothing was sent; the message is not at fault
│   │   ├── TopologyMissing     an exchange, queue, stream or group does not exist
│   │   └── ListingUnavailable  this client may not list or manage the broker's queues
│   ├── NotAttempted            not sent because an earlier message of its key was refused
│   ├── OutcomeUnknown          sent but not confirmed: may have arrived
│   ├── RefusedForNow           the broker refused this message temporarily
│   └── RefusedForGood          the broker refused this message permanently
├── DeliveryLost                the broker reassigned the delivery to another consumer
├── OperationError              an operator's query or change was refused
│   ├── InvalidOperation        an argument is invalid, or the selection does not fit
│   │   ├── AmbiguousPosition   several brokers may have a dead letter at this position
│   │   └── InboxUnknown        a controlled replay cannot read a consumer's inbox
│   ├── MessageNotFound         a selected id is unknown or in another state
│   │   └── CauseNotFound       no dead message has a selected cause
│   ├── ConsumerNotFound        neither the database nor a broker has this consumer
│   └── DuplicateRisk           the change could make a message take effect twice
└── SettingsError               a setting is unknown, missing or invalid
"""

from collections.abc import Sequence

from postroom._internal.printable import printable


class PostroomError(Exception):
    """The base class of Postroom's errors."""

    @property
    def reason(self) -> str:
        """The message alone, in a form that any database can store."""
        return printable(str(self))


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


class CodecUnavailable(PostroomError):
    """A codec cannot use its server now: a put writes nothing, and a consumer pauses."""


class HandlerNeverEnded(PostroomError):
    """The process died several times while handling this message."""


class HandlerTimeout(PostroomError):
    """The handler ran longer than its `timeout`; its transaction was rolled back."""


class UnknownType(PostroomError):
    """The consumer has no handler for this type or revision; a newer deployment may have one."""

    lacks_handler = False
    """Whether no handler takes the type at all."""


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


class ListingUnavailable(BrokerUnavailable):
    """This client may not list or manage the broker's queues; it may still send and receive."""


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
    `count_attempt` is false if its queue or topic takes no message for now, as when it is disabled;
    the message then waits without becoming a dead letter, and other topics continue.
    """

    no_subscribers: bool = False
    count_attempt: bool = True

    def __init__(
        self, *args: object, no_subscribers: bool = False, count_attempt: bool = True
    ) -> None:
        """Take the reason, as any exception does."""
        super().__init__(*args)
        self.no_subscribers = no_subscribers
        self.count_attempt = count_attempt


class RefusedForGood(BrokerError):
    """The broker refused this message permanently (too large, or cannot be encoded)."""


class DeliveryLost(PostroomError):
    """The delivery's lease expired, and the broker reassigned it to another consumer."""


class OperationError(PostroomError):
    """An operator's query or change was refused, and nothing was changed.

    `problem` is the cause alone, for interfaces that suggest a fix in their own terms. `fix` is the
    fix for a Python caller, and may be empty.
    """

    def __init__(self, problem: str, *, fix: str = "") -> None:
        """Join the problem and the fix into the message."""
        super().__init__(f"{problem}; {fix}" if fix else problem)
        self.problem = problem
        self.fix = fix


class InvalidOperation(OperationError, ValueError):
    """An argument is invalid, or the selection does not fit the operation."""


class AmbiguousPosition(InvalidOperation):
    """A dead letter was selected by position, and its consumer has a group in several `brokers`."""

    def __init__(self, problem: str, *, brokers: Sequence[str] = ()) -> None:
        """Record the brokers' names."""
        super().__init__(problem, fix=f"pass {' or '.join(f'broker={one!r}' for one in brokers)}")
        self.brokers = tuple(brokers)


class InboxUnknown(InvalidOperation):
    """A controlled replay of a broker's dead letters cannot read their consumer's inbox."""


class MessageNotFound(OperationError):
    """The selected `ids` are unknown, or not in a state that the operation applies to."""

    def __init__(self, problem: str, *, ids: Sequence[str] = ()) -> None:
        """Record the missing ids."""
        super().__init__(problem)
        self.ids = tuple(ids)


class CauseNotFound(MessageNotFound):
    """No matching dead message has the causes with these `ids`."""


class ConsumerNotFound(OperationError):
    """Neither the database nor a broker has the selected consumer."""


class DuplicateRisk(OperationError):
    """The change could make a message take effect twice; `allow_duplicates=True` accepts that."""


class SettingsError(PostroomError):
    """A setting is unknown, missing or has a value that cannot be used."""
