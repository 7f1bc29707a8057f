"""What the check needs to know of one message in a document."""

from collections.abc import Callable, Sequence
from typing import NamedTuple

from postroom.message import Message
from postroom.policies.route import Route


class Content(NamedTuple):
    """The examples of a message, and what they do not cover."""

    examples: Sequence[Message] = ()
    unchecked: str | None = None
    restricted: Sequence[str] = ()
    """The fields of which a validator of the producer allows only some values."""


class Contract(NamedTuple):
    """One message on one channel."""

    name: str
    route: Route
    """Has the channel's exchange, queue or stream."""
    template: Message
    """Has the type, the topic and the headers, but no payload."""
    content: Callable[[], Content]
    """Is called only for a message that a consumer may read, because generating takes time."""
    declared: dict[str, str | None] | None = None
    """The fields for `key` and `version`; None in another tool's document, which names none."""
    is_sent: bool = True
    """False if the document only says that its application receives the message."""

    @property
    def is_foreign(self) -> bool:
        """Whether another tool has written the document."""
        return self.declared is None
