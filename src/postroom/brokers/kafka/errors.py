"""Track a client's connection errors, and map librdkafka errors to Postroom's."""

from confluent_kafka import KafkaError, KafkaException

from postroom._internal.credentials import REFUSED
from postroom._internal.redact import redacted
from postroom.brokers.kafka import codes
from postroom.errors import BrokerError, BrokerUnavailable, OutcomeUnknown, RefusedForNow

_FATAL = frozenset(
    {
        codes.AUTHENTICATION,
        codes.SSL,
        KafkaError.SASL_AUTHENTICATION_FAILED,
        KafkaError.UNSUPPORTED_SASL_MECHANISM,
        KafkaError.CLUSTER_AUTHORIZATION_FAILED,
    }
)
"""Errors that an operator must fix; an immediate retry does not help."""
_REFUSALS = frozenset(
    {
        KafkaError.UNKNOWN_TOPIC_OR_PART,
        codes.UNKNOWN_TOPIC,
        codes.UNKNOWN_PARTITION,
        KafkaError.TOPIC_EXCEPTION,
        KafkaError.TOPIC_AUTHORIZATION_FAILED,
        KafkaError.MSG_SIZE_TOO_LARGE,
        KafkaError.RECORD_LIST_TOO_LARGE,
        KafkaError.INVALID_RECORD,
        KafkaError.INVALID_MSG,
        KafkaError.INVALID_TIMESTAMP,
        KafkaError.POLICY_VIOLATION,
        KafkaError.UNSUPPORTED_FOR_MESSAGE_FORMAT,
        KafkaError.UNSUPPORTED_COMPRESSION_TYPE,
    }
)
"""Errors that mean the records were refused and none of them was stored."""
_TAKEOVER_STEPS = (
    "the group has members that do not use the assignment strategy cooperative-sticky, so they "
    "cannot share it with Postroom. Leave this worker running, and stop all of the old consumers "
    "cleanly; it then joins, and continues at their committed offsets"
)


class ConnectionState:
    """The connection state of one client, as reported to its `error_cb`."""

    def __init__(self) -> None:
        self.down = False
        """Whether the client has reported that all brokers are down."""
        self.last_error = ""
        """The text of the last error."""
        self.error_count = 0
        """The number of errors so far."""
        self.fatal = False

    def record_error(self, error: KafkaError) -> None:
        """Record an error that belongs to no request (`error_cb`)."""
        self.error_count += 1
        code = error.code()
        if code == codes.ALL_BROKERS_DOWN:
            self.down = True
        else:
            self.last_error = _text(error)
        self.fatal = self.fatal or code in _FATAL

    def reset(self) -> None:
        """Clear the error state, because a broker has responded."""
        self.down = self.fatal = False

    def unavailable(self, place: str, what: str = "cannot be reached") -> BrokerUnavailable:
        """Return a BrokerUnavailable that includes the last error."""
        return BrokerUnavailable(f"{place} {what}{self.last_error and ': '}{self.last_error}")


def error_of(error: BaseException) -> KafkaError:
    """Return the KafkaError inside an exception, or a generic one that describes it."""
    if isinstance(error, KafkaException) and error.args and isinstance(error.args[0], KafkaError):
        return error.args[0]
    return KafkaError(codes.FAIL, repr(error))


def is_refusal(error: KafkaError) -> bool:
    """Return whether the error means that the message was refused and not stored."""
    return error.code() in _REFUSALS


def describe(error: KafkaError) -> str:
    """Return the error as text, with credentials redacted."""
    if error.code() == KafkaError.INCONSISTENT_GROUP_PROTOCOL:
        return f"{error.name()}: {_TAKEOVER_STEPS}"
    return f"{error.name()}: {_text(error)}"


def _text(error: KafkaError) -> str:
    text = redacted(error.str())
    is_login = error.code() in (codes.AUTHENTICATION, KafkaError.SASL_AUTHENTICATION_FAILED)
    # The client uses the same code if the connection fails during the login, or it has no token.
    if is_login and not any(words in text for words in ("Local: ", "Failed to acquire")):
        return f"the broker {REFUSED}: {text}"
    return text


def translate(error: KafkaError) -> BrokerError:
    """Map a message's delivery error to a BrokerError, by its code."""
    if is_refusal(error):
        return RefusedForNow(describe(error))
    if error.code() in _FATAL:
        return BrokerUnavailable(describe(error))
    return OutcomeUnknown(describe(error))
