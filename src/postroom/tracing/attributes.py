"""Span attributes, by OpenTelemetry's semantic conventions for messaging and for exceptions.

Foreign text goes through `printable`: one lone surrogate would fail the export of many spans.
"""

import traceback
from collections.abc import Sequence

from postroom._internal.printable import printable
from postroom._internal.redact import redacted
from postroom.connections.failures.redaction import error_text, redact_error
from postroom.errors import Undecodable, UnknownType
from postroom.message import Message
from postroom.message.chain import CORRELATION

Attributes = dict[str, str | int]

DESTINATION = "messaging.destination.name"
CONSUMER = "messaging.consumer.group.name"
MESSAGE_ID = "messaging.message.id"
OPERATION = "messaging.operation.name"

_SYSTEMS = {"": "postroom", "amqp": "rabbitmq", "sqs": "aws_sqs"}
"""Where `messaging.system` differs from the driver's name, which is empty without a broker."""
_OPERATION_TYPES = {"put": "create", "send": "send", "process": "process"}
_MAX_TEXT, _MAX_SECRET = 10_000, 1_000


def of_message(operation: str, system: str, message: Message) -> Attributes:
    """Return the attributes of an operation on one message."""
    found = _of_operation(operation, system, message.topic)
    found[MESSAGE_ID] = printable(message.id)
    found["postroom.message.type"] = printable(message.type)
    if correlation := message.headers.get(CORRELATION):
        found["messaging.message.conversation_id"] = printable(correlation)
    return found


def of_batch(operation: str, system: str, messages: Sequence[Message]) -> Attributes:
    """Return the attributes of an operation on several messages."""
    topics = {message.topic for message in messages}
    found = _of_operation(operation, system, topics.pop() if len(topics) == 1 else "")
    found["messaging.batch.message_count"] = len(messages)
    return found


def span_name(attributes: Attributes) -> str:
    """Return the operation, followed by the destination if there is one."""
    return f"{attributes[OPERATION]} {attributes.get(DESTINATION, '')}".rstrip()


def of_exception(error: BaseException) -> dict[str, str]:
    """Return the attributes of an exception event, without passwords, row values or payloads."""
    kind = type(error)
    module = "" if kind.__module__ == "builtins" else f"{kind.__module__}."
    found = {"exception.type": f"{module}{kind.__qualname__}"}
    if not isinstance(error, Undecodable | UnknownType):  # a decoder's error may quote the payload
        found["exception.message"] = _shown(error_text(error))
        if error.__traceback__ is not None:
            lines = traceback.format_exception(redact_error(error))
            found["exception.stacktrace"] = _shown("".join(lines))
    return found


def _of_operation(operation: str, system: str, topic: str) -> Attributes:
    found: Attributes = {
        "messaging.system": _SYSTEMS.get(system, system),
        OPERATION: operation,
        "messaging.operation.type": _OPERATION_TYPES[operation],
    }
    if topic:
        found[DESTINATION] = printable(topic)
    return found


def _shown(text: str) -> str:
    """Redact the text and keep its end; the margin keeps the cut from splitting a secret."""
    end = redacted(text[-_MAX_TEXT - _MAX_SECRET :])[-_MAX_TEXT:]
    return end.encode("utf-8", "backslashreplace").decode()
