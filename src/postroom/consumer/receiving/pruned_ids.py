"""Pause a consumer before it handles a message whose inbox row a prune may have deleted.

A broker delivers such messages when a group is created again or set back. Only the broker's
timestamp tells them from new ones. A resume accepts them until the cutoff passes the time of that
resume, so that a long backlog pauses once, and a later accident pauses again.
"""

import time
from datetime import datetime, timedelta

from postroom.broker import Delivery
from postroom.consumer.options import ConsumerOptions
from postroom.consumer.pause import ConsumerPause
from postroom.consumer.receiving.identity import facts_of
from postroom.errors import StoreError, StoreUnavailable
from postroom.message import REPLAY, made_at
from postroom.store import Query, inbox_route

_ACTOR = "retention"
_REASON = (
    "the broker delivers messages from before {}, whose ids were pruned, so effects may repeat; "
    "stop its workers and move its group past them, or resume to handle them"
)
_RECENT = timedelta(minutes=1)
"""No prune since the last read is expected to have deleted the id of a message this new."""
_REREAD_SECONDS = 1.0


class PrunedIds:
    """Compares the deliveries of one consumer with the cutoff of its inbox."""

    def __init__(self, options: ConsumerOptions, pause: ConsumerPause) -> None:
        self._options = options
        self._pause = pause
        self._cutoff: datetime | None = None
        """None if there is none, or an operator has accepted it."""
        self._read_at = 0.0

    def expire(self) -> None:
        """Read the cutoff at the next delivery."""
        self._read_at = 0.0

    def needs_check(self, delivery: Delivery) -> bool:
        """Return whether `admit` must be awaited; that is rare, unless the delivery is suspect."""
        published_at = facts_of(delivery).published_at
        if published_at is None:
            return False
        if not self._read_at or (self._cutoff is not None and published_at < self._cutoff):
            return True
        is_outdated = time.monotonic() - self._read_at > _REREAD_SECONDS
        return is_outdated and published_at < self._options.clock.now() - _RECENT

    async def admit(self, delivery: Delivery) -> str | None:
        """Pause, and wait for a resume, if it may repeat an effect; return an outage's reason."""
        options = self._options
        try:
            if time.monotonic() - self._read_at > _REREAD_SECONDS or not self._read_at:
                await self._read()
            while self._is_old(delivery) and await self._is_unknown(delivery.message.id):
                await self._read()  # a peer's pause may have been resumed just now
                if self._cutoff is not None:
                    reason = _REASON.format(self._cutoff.isoformat(timespec="seconds"))
                    route = inbox_route(options.name)
                    await options.store.pause(
                        route, actor=_ACTOR, reason=reason, cause="pruned_ids"
                    )
                    if (outage := await self._pause.read()) is not None:
                        return outage
                    await self._pause.resumed.wait()
                    await self._read()
        except StoreError as error:
            return error.reason
        return None

    async def _read(self) -> None:
        name = self._options.name
        try:
            pruned = await self._options.store.pruned()
        except StoreError as error:
            # Only the mode `broker` works without a readable store.
            if isinstance(error, StoreUnavailable) or self._options.mode != "broker":
                raise
            self._read_at = time.monotonic() + _RECENT.total_seconds()
            return
        cutoff, accepted_at = pruned.inbox_before.get(name), pruned.accepted_at.get(name)
        self._cutoff = None if cutoff and accepted_at and cutoff <= accepted_at else cutoff
        self._read_at = time.monotonic()

    def _is_old(self, delivery: Delivery) -> bool:
        message, handlers = delivery.message, self._options.handlers
        published_at = facts_of(delivery).published_at
        if self._cutoff is None or published_at is None or REPLAY in message.headers:
            return False
        # A Kafka producer may give a new record an old timestamp.
        if max(published_at, made_at(message.id) or published_at) >= self._cutoff:
            return False
        return handlers.find(message) is not None and handlers.uses_inbox(message)

    async def _is_unknown(self, message_id: str) -> bool:
        store, name = self._options.store, self._options.name
        # In this order, because a stored message is deleted after its inbox row is written.
        if await store.find(Query(route=inbox_route(name), ids=[message_id]), limit=1):
            return False
        return bool(await store.unmarked(name, [message_id]))
