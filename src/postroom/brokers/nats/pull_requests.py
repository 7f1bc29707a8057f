"""Send pull requests to a JetStream consumer, up to the prefetch limit."""

import json
from collections.abc import Callable, Mapping
from typing import Any

from postroom.brokers.mapping import decode_text
from postroom.brokers.nats.connection import NO_RESPONDERS, Connection
from postroom.brokers.nats.headers import parsed
from postroom.brokers.nats.transport import RawMessage

_SECOND = 1_000_000_000
_HEARTBEAT = 5
_IDLE_TIMEOUT = 2 * _HEARTBEAT + 1
"""Seconds without message or heartbeat after which a request counts as lost."""
_FEW_WAITING = 64
"""Below this `max_waiting`, a subscription has only one request open at a time."""
_IDLE, _NOTHING, _EXPIRED = 100, 404, 408
_PENDING = b"Nats-Pending-Messages"
_NORMAL_ENDS = ("batch completed", "message size exceeds")


class PullRequests:
    """The outstanding pull requests of a subscription."""

    def __init__(
        self,
        connection: Connection,
        *,
        stream: str,
        consumer: str,
        config: Mapping[str, Any],
        inbox: str,
        prefetch: int,
        lost: Callable[[str], None],
        longest: float,
    ) -> None:
        """Pull from `consumer` into `inbox`; `lost` is called with the reason if pulling fails.

        A request stays open for at most `longest` seconds.
        """
        self._connection = connection
        self._subject = f"$JS.API.CONSUMER.MSG.NEXT.{stream}.{consumer}".encode()
        self._inbox = inbox.encode()
        self._prefetch = prefetch
        # The server copies its own request limits into the consumer's configuration.
        self._batch = min(prefetch, max(config.get("max_batch", 0), 0) or prefetch)
        expires = round(longest * _SECOND)
        self._expires = min(expires, config.get("max_expires") or expires)
        self._single = config.get("max_waiting", _FEW_WAITING) < _FEW_WAITING
        self._lost = lost
        self._outstanding = 0
        """The number of messages requested and not yet received."""
        self._last_read_at = 0.0

    def request(self, held: int, now: float) -> None:
        """Request enough messages to fill the prefetch, given that `held` are already here."""
        room = min(self._prefetch - held, self._batch) - self._outstanding
        # While a request is outstanding, wait for more room instead of pulling per message.
        if room < 1 or (self._outstanding and (self._single or room < self._batch // 4)):
            return
        if not self._outstanding:
            self._last_read_at = now
        self._outstanding += room
        body = {
            "batch": room,
            "expires": self._expires,
            "idle_heartbeat": min(_HEARTBEAT * _SECOND, self._expires // 3),
        }
        data = json.dumps(body).encode()
        line = b"PUB %b %b %d\r\n" % (self._subject, self._inbox, len(data))
        self._connection.write(b"%b%b\r\n" % (line, data))

    def is_message(self, arrived: RawMessage, now: float) -> bool:
        """Record a reply; return whether it is a message rather than a status."""
        self._last_read_at = now
        status = arrived.status
        if not status:
            # A message arrives under its own subject and does not identify its request.
            self._outstanding = max(self._outstanding - 1, 0)
            return True
        if status == _IDLE:
            return False
        self._outstanding = max(self._outstanding - _unanswered(arrived, self._outstanding), 0)
        text = decode_text(arrived.headers.partition(b"\r\n")[0][12:].strip())
        if status == NO_RESPONDERS:
            self._lost("its consumer does not exist, or has no leader")
        elif status not in {_NOTHING, _EXPIRED} and not text.lower().startswith(_NORMAL_ENDS):
            self._lost(f"the server ended the pull request: {text} ({status})")
        return False

    def check(self, now: float) -> None:
        """Call `lost` if a request has had no message or heartbeat for too long."""
        if self._outstanding and now - self._last_read_at > _IDLE_TIMEOUT:
            self._lost("the JetStream consumer sent no message or heartbeat in time")


def _unanswered(arrived: RawMessage, outstanding: int) -> int:
    """Return how many messages an ended request did not deliver."""
    for name, value in parsed(arrived.headers):
        if name == _PENDING and value.isdigit():
            return int(value)
    return outstanding
