"""Tell a neighbour's message with our headers from one of ours whose body a proxy has rewritten.

Both fail the digest. Where only a neighbour can be the cause, the driver removes the headers by
itself. Kafka's cannot know that for a consumer without a source, so it reports both readings.
"""

from collections.abc import Callable

from postroom._internal.cache import BoundedCache
from postroom.consumer.options import ConsumerOptions
from postroom.consumer.topics import topics_of
from postroom.ids import native, own
from postroom.message import Message
from postroom.route import Routes

_FIX = "if another program copies headers to its own messages, give the consumer a `Source`"


class CopiedHeaders:
    """Keeps the headers of a changed message, unless its id is certain to be another's."""

    def __init__(self, options: ConsumerOptions, warn: Callable[[str, str], None]) -> None:
        self._options = options
        self._warn = warn
        self._uses_header_id = options.ids in (own, native)
        self._intact_ids = BoundedCache[str, None]()
        """After an eviction or a restart, a copy on the original's topic gets only the warning."""

    def choose(self, message: Message, as_foreign: Message | None) -> Message:
        """Return one of the two readings; `as_foreign` is None if the digest fits."""
        if as_foreign is None:
            self._intact_ids[message.id] = None
            return message
        problem = f"a message on {message.topic} has Postroom's headers with another body"
        is_copy = message.id in self._intact_ids or self._is_misplaced(message, as_foreign)
        if is_copy and self._uses_header_id:
            self._warn(f"{problem}, so its id and type are ignored", f"{_FIX} and `ids`")
            return as_foreign
        self._warn(f"{problem}, and keeps their id, so it may be skipped as a duplicate", _FIX)
        return message

    def _is_misplaced(self, message: Message, as_foreign: Message) -> bool:
        """Return whether its type is read from other topics, and this one has its own handler."""
        options = self._options
        matcher = options.handlers.matcher
        match = matcher.match(message)
        if match is None or match.rule != "type" or matcher.match(as_foreign) is None:
            return False
        topics = topics_of(match.registration, options.routes or Routes(), options.source)
        return message.topic.removeprefix(matcher.prefix) not in topics
