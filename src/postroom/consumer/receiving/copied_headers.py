"""Tell a neighbour's message with our headers from one of ours whose body a proxy has rewritten.

Both fail the digest. Where only a neighbour can be the cause, the driver removes the headers by
itself. Kafka's cannot know that for a consumer without a source, so it reports both readings.
"""

from collections.abc import Callable
from dataclasses import replace

from postroom._internal.cache import BoundedCache
from postroom.codecs.decoding import json_hash
from postroom.consumer.derived import payload_limit
from postroom.consumer.options import ConsumerOptions
from postroom.consumer.topics import topics_of
from postroom.errors import CodecUnavailable
from postroom.ids import native, own
from postroom.message import Message
from postroom.policies.route import Routes

_FIX = "if another program copies headers to its own messages, give the consumer a `Source`"
_MAX_KEPT_BYTES = 1024


class CopiedHeaders:
    """Keeps the headers of a changed message, unless its id is certain to be another's."""

    def __init__(self, options: ConsumerOptions, warn: Callable[[str, str], None]) -> None:
        self._options = options
        self._warn = warn
        self._uses_header_id = options.ids in (own, native)
        self._originals = BoundedCache[str, int | bytes | None]()
        """By id: the hash of an intact message's JSON, or else its payload if that is short.

        After an eviction or a restart, a copy on the original's topic gets only the warning.
        """

    def choose(self, message: Message, as_foreign: Message | None) -> Message:
        """Return one of the two readings; `as_foreign` is None if the digest fits.

        The copied id and type are ignored only if the message's topic and type select different
        handlers, or if this worker has just received the original with other content. The message
        then has no id, and becomes a dead letter. In all other cases, and with an id rule, the
        headers are trusted, with a warning.

        A message with the original's content is a duplicate. JSON has the same content if only its
        white space, order of members, escapes, encoding or spelling of numbers differs. A payload
        of up to 1 KiB in another format has it if the handler's class decodes it to an equal
        object.
        """
        if as_foreign is None:
            if self._uses_header_id:
                self._originals[message.id] = self._content_of(message)
            return message
        problem = f"a message on {message.topic} has Postroom's headers with another body"
        is_misplaced = self._is_misplaced(message, as_foreign)
        if not is_misplaced and self._equals_original(message):
            return message
        is_copy = is_misplaced or message.id in self._originals
        if is_copy and self._uses_header_id:
            self._warn(f"{problem}, so its id and type are ignored", f"{_FIX} and `ids`")
            return as_foreign
        self._warn(f"{problem}, and keeps their id, so it may be skipped as a duplicate", _FIX)
        return message

    def _content_of(self, message: Message) -> int | bytes | None:
        content = json_hash(message, payload_limit(self._options))
        if content is None and len(message.payload) <= _MAX_KEPT_BYTES:
            return message.payload
        return content

    def _equals_original(self, message: Message) -> bool:
        """Return whether it is the intact message of its id, serialized in another way."""
        original = self._originals.get(message.id)
        max_bytes = payload_limit(self._options)
        if not isinstance(original, bytes):
            return original is not None and original == json_hash(message, max_bytes)
        registration = self._options.handlers.find(message)
        if registration is None:
            return False
        try:
            first = registration.decode(replace(message, payload=original), max_bytes)
            return bool(first == registration.decode(message, max_bytes))
        except CodecUnavailable:
            raise
        except Exception:  # a codec may raise anything
            return False

    def _is_misplaced(self, message: Message, as_foreign: Message) -> bool:
        """Return whether its type is read from other topics, and this one has its own handler."""
        options = self._options
        matcher = options.handlers.matcher
        match = matcher.match(message)
        if match is None or match.rule != "type" or matcher.match(as_foreign) is None:
            return False
        topics = topics_of(match.registration, options.routes or Routes(), options.source)
        return message.topic.removeprefix(matcher.prefix) not in topics
