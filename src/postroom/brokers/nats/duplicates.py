"""Tell a resend from a different message with the same id; JetStream drops both.

If the stored message cannot be read, the message is published again. The exception is a message
from an unnamed outbox whose id is a UUID of version 4 or 7, which counts as sent.
"""

from postroom._internal.logs import get_logger
from postroom.brokers.mapping import has_random_id
from postroom.brokers.nats.connection import Connection, NotPermitted
from postroom.brokers.nats.jetstream import JetStream, StoredMessage
from postroom.brokers.nats.mapping import ParsedMessage, id_scope
from postroom.message import Message
from postroom.message.chain import OUTBOX

_log = get_logger(__name__)


class Duplicates:
    """Compares messages that one stream dropped with those that it has stored."""

    def __init__(self, stream: str) -> None:
        """Read from `stream`."""
        self._stream = stream
        self._denied_on: Connection | None = None

    async def is_resend(self, api: JetStream, message: Message, sequence: int) -> bool:
        """Return whether the message is the one at `sequence`. Raises BrokerUnavailable."""
        stored = await self._read(api, sequence)
        if stored is None:
            # A duplicate is better than a loss, except for ids that are very unlikely to collide.
            return has_random_id(message) and OUTBOX not in message.headers
        original = ParsedMessage(stored.subject, stored.headers, stored.data).message
        return id_scope(original) == id_scope(message)

    async def _read(self, api: JetStream, sequence: int) -> StoredMessage | None:
        if self._denied_on is api.connection:
            return None
        try:
            return await api.message(self._stream, {"seq": sequence})
        except NotPermitted:
            if self._denied_on is not api.connection:
                _log.warning(
                    "JetStream dropped a message as a duplicate, and this user cannot check "
                    "whether another topic or outbox used its id, so it may be repeated or lost: "
                    "allow publishing to $JS.API.STREAM.MSG.GET.%s",
                    self._stream,
                )
            self._denied_on = api.connection
            return None
