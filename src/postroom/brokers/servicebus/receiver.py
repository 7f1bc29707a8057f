"""Run one peek-lock receiver: receive, settle, and renew the locks of its messages or session."""

import asyncio
import math
from collections import deque
from collections.abc import Callable, Coroutine
from contextlib import suppress
from datetime import UTC, datetime
from typing import Any, Protocol

from azure.servicebus import ServiceBusReceivedMessage
from azure.servicebus.aio import ServiceBusReceiver
from azure.servicebus.exceptions import (
    MessageLockLostError,
    ServiceBusServerBusyError,
)

from postroom._internal.logs import get_logger
from postroom._internal.tasks import wait_at_most
from postroom.brokers.servicebus import errors, mapping, rejection
from postroom.brokers.servicebus.buffer import Buffer, Locked
from postroom.brokers.servicebus.client import Link
from postroom.brokers.servicebus.names import Source
from postroom.brokers.servicebus.redelivery import RedeliveryDetector
from postroom.errors import BrokerUnavailable, DeliveryLost

READ_TIMEOUT = 0.01
"""Seconds for one read. A settlement has to wait for it, so it is short."""
_POLL_INTERVAL = 0.05
_HEARTBEAT = 30.0
"""Seconds without a reply after which the receiver checks its connection."""
_MAX_RENEWAL_INTERVAL = 20.0
"""Keeps the locks alive if the local clock is behind."""
_THROTTLE_PAUSE = errors.THROTTLE_PAUSE / 4
"""Shorter than elsewhere, because locks are waiting for their renewal."""
_MAX_DELAYED = 1000
_QUEUED_SETTLEMENTS = 3
"""With this many waiting, another receiver is opened, unless sessions are used."""
_IDLE, _IDLE_WITH_BACKLOG = 5.0, 0.25
"""Seconds after which an idle session is closed; the second applies if others may be waiting."""
_MAX_HOLD = 5.0
"""Seconds after which a session with a steady supply makes room for others."""
_log = get_logger(__name__)

Request = Callable[[], Coroutine[Any, Any, Any]]


class Owner(Protocol):
    """What a receiver needs of its subscription."""

    prefetch: int
    """The maximum number of unsettled deliveries."""

    def share(self, receiver: Receiver) -> int:
        """Return how many messages the receiver may hold, apart from delayed ones."""
        ...

    def at_limit(self, source: Source) -> bool:
        """Return whether no more sessions of this source can be opened."""
        ...

    def has_backlog(self, source: Source) -> bool:
        """Return whether other sessions of this source may be waiting."""
        ...

    def add_receiver(self, source: Source) -> None:
        """Open another receiver for a source without sessions, if the limit allows."""
        ...

    def is_spare(self, receiver: Receiver) -> bool:
        """Return whether the receiver's source has another one."""
        ...

    def check_session(self, source: Source, locked: Locked) -> None:
        """Warn if a relay has put the message in another session than its partition."""
        ...

    def changed(self) -> None:
        """Note that a message may have become available."""
        ...


class Receiver:
    """The only task that uses the link, because the SDK's receivers are not coroutine-safe."""

    def __init__(
        self,
        link: Link[ServiceBusReceiver],
        source: Source,
        owner: Owner,
        *,
        credit: int,
        redeliveries: RedeliveryDetector,
    ) -> None:
        """Use an open link, on which the SDK asks for `credit` messages at a time."""
        self._credit, self._prefetched = credit, 0
        self._redeliveries = redeliveries
        self.source = source
        self._link = link
        self._sdk = link.sdk
        self._session = link.sdk.session
        self._owner = owner
        self.has_session = self._session is not None
        self.buffer = Buffer(ordered=self.has_session)
        self._settlements: deque[tuple[Locked, Request, asyncio.Future[None] | None]] = deque()
        self._wakeup = asyncio.Event()
        self._stopping = False
        self.now = asyncio.get_running_loop().time
        self._opened_at = self._active_at = self._answered_at = self.now()
        self._poll_at = 0.0
        """When to read again; 0 if the last read found a message."""
        self._received = 0
        self._is_partition = False
        self._renew_at = (
            self._renewal(self._session.locked_until_utc) if self._session else math.inf
        )

    async def run(self) -> None:
        """Work until `stop`, or until the session is idle or lost. Raises the SDK's errors."""
        try:
            while self._settlements or not (self._stopping or self._finished()):
                await self._step()
            await self._give_back()
        except Exception as error:
            if not (errors.is_detached(error) or errors.is_throttled(error)):
                raise
            _log.info("messages of %s are delivered again: %s", self.source, errors.text_of(error))
        finally:
            self._link.close()
            self.buffer.clear()
            for *_, settled in self._settlements:
                _resolve(settled, lost())

    def stop(self) -> None:
        """Finish the pending settlements, give back the other messages, and end `run`."""
        self._stopping = True
        self.wake()

    def wake(self) -> None:
        """Make `run` look at its state again."""
        self._wakeup.set()

    def holds(self, one: Locked) -> bool:
        """Return whether the message's lock is believed to be valid."""
        until = (self._session or one.raw).locked_until_utc
        return one in self.buffer and not self._stopping and not _passed(until)

    def drop(self, one: Locked) -> None:
        """Forget a message whose lock was lost. A session ends, or later ones would overtake it."""
        if self._session is not None:
            self.stop()
        elif not self._stopping:
            self.buffer.remove(one)

    async def complete(self, one: Locked) -> None:
        """Delete the message. Raises DeliveryLost and BrokerUnavailable."""
        await self._submit(one, lambda: self._sdk.complete_message(one.raw))

    async def dead_letter(self, one: Locked, reason: str) -> None:
        """Move the message to the dead-letter queue. Raises DeliveryLost and BrokerUnavailable."""
        text = rejection.description(reason, one.failures + 1)
        await self._submit(
            one, lambda: self._sdk.dead_letter_message(one.raw, rejection.REASON, text)
        )

    async def _submit(self, one: Locked, request: Request) -> None:
        settled = asyncio.get_running_loop().create_future()
        self._settlements.append((one, request, settled))
        self.wake()
        if self._session is None and len(self._settlements) >= _QUEUED_SETTLEMENTS:
            self._owner.add_receiver(self.source)
        await settled

    async def _step(self) -> None:
        self._wakeup.clear()
        now = self.now()
        try:
            if now >= self._renew_at:
                await self._renew()
            elif self._should_receive(now):
                await self._receive()
            elif self._settlements:
                await self._settle()
            elif now - self._answered_at > _HEARTBEAT:
                await self._call(self._sdk.peek_messages())
            else:
                if self.buffer:
                    self._owner.changed()  # a retry may be due
                await wait_at_most(self._wakeup.wait(), _POLL_INTERVAL)
        except Exception as error:
            if not errors.is_throttled(error) or self._stopping:
                raise
            await asyncio.sleep(_THROTTLE_PAUSE)

    async def _call(self, work: Coroutine[Any, Any, Any]) -> Any:
        result = await self._link.call(work)
        self._answered_at = self.now()
        return result

    async def _settle(self) -> None:
        one, request, settled = self._settlements[0]
        failure: Exception | None = None
        try:
            if one in self.buffer:
                await self._call(request())
            else:
                failure = lost()
        except MessageLockLostError:
            failure = lost()
            self.drop(one)
        except Exception as error:
            if not (errors.is_throttled(error) or errors.is_detached(error)):
                _resolve(settled, BrokerUnavailable(f"{self.source}: {errors.text_of(error)}"))
            raise
        self._settlements.popleft()
        self.buffer.remove(one)
        self._active_at = self.now()
        _resolve(settled, failure)

    async def _renew(self) -> None:
        if self._session is not None:
            self._renew_at = self._renewal(await self._call(self._session.renew_lock()))
            return
        one = min(self.buffer, key=lambda each: each.renew_at, default=None)
        if one is not None and one.renew_at <= self.now():
            try:
                one.renew_at = self._renewal(
                    await self._call(self._sdk.renew_message_lock(one.raw))
                )
            except MessageLockLostError:
                self.buffer.remove(one)
        self._renew_at = min((each.renew_at for each in self.buffer), default=math.inf)

    def _renewal(self, locked_until: datetime | None) -> float:
        """Return when to renew a lock: after half of its remaining time."""
        left = (locked_until - datetime.now(UTC)).total_seconds() if locked_until else math.inf
        return self.now() + min(max(left / 2, _POLL_INTERVAL), _MAX_RENEWAL_INTERVAL)

    def _should_receive(self, now: float) -> bool:
        """While messages keep coming, fill the window first, so that handlers run concurrently."""
        if self._stopping or now < self._poll_at or (self._settlements and self._poll_at):
            return False
        return self._has_room()

    def _has_room(self) -> bool:
        if self._session is None and self._prefetched:
            return True  # in the SDK's buffer, their locks would not be renewed
        now = self.now()
        # A partition is read past a key that waits for a retry, so that its other keys continue.
        delayed = self.buffer.blocked(now) if self._is_partition else self.buffer.delayed(now)
        if delayed >= _MAX_DELAYED or len(self.buffer) - delayed >= self._owner.share(self):
            return False
        return bool(delayed) or not self._held_too_long()

    def _held_too_long(self) -> bool:
        return (
            self._session is not None
            and self.now() - self._opened_at > _MAX_HOLD
            and self._owner.at_limit(self.source)
        )

    def _finished(self) -> bool:
        """Return whether to close the link, which makes a session available to others."""
        idle = self.now() - self._active_at
        if self._session is None:
            return not self.buffer and idle > _IDLE and self._owner.is_spare(self)
        if self.buffer.any_out or any(one.due for one in self.buffer):
            return False
        if self.buffer or not self._received:
            return idle > _IDLE
        return self._held_too_long() or idle > (
            _IDLE_WITH_BACKLOG if self._owner.has_backlog(self.source) else _IDLE
        )

    async def _receive(self) -> None:
        self._prefetched = self._prefetched or self._credit
        # One at a time: asked for more, the SDK waits for them. They are prefetched anyway.
        try:
            found = await self._link.call(self._sdk.receive_messages(1, READ_TIMEOUT))
        except ServiceBusServerBusyError:
            # The service has detached the link, and the SDK would not attach it again.
            await asyncio.sleep(_THROTTLE_PAUSE)
            self.stop()
            return
        self._poll_at = 0.0 if found else self.now() + _POLL_INTERVAL
        for raw in found:
            self._active_at = self._answered_at = self.now()
            self._accept(raw)

    def _accept(self, raw: ServiceBusReceivedMessage) -> None:
        self._received += 1
        self._prefetched -= 1
        if self._session is None and _passed(raw.locked_until_utc):
            _log.warning(
                "the lock of a message of %s expired before it was read, so it is delivered "
                "again; if this repeats, raise the lock duration and check this host's clock",
                self.source,
            )
            return
        message = mapping.decode(raw, self.source.topic)
        self._is_partition = self._session is not None and mapping.in_partition(raw)
        # In a shared session, a whole window of messages runs concurrently.
        if self._is_partition:
            concurrent = self._owner.prefetch + self.buffer.blocked(self.now())
        else:
            concurrent = self._owner.prefetch if message.key is None else 1
        leads_session = self._session is not None and self._received <= concurrent
        one = Locked(
            raw=raw,
            message=message,
            redelivered=self._redeliveries.is_redelivery(
                self.source, raw, leads_session=leads_session
            ),
            renew_at=math.inf if self._session else self._renewal(raw.locked_until_utc),
        )
        self.buffer.add(one)
        self._owner.check_session(self.source, one)
        self._renew_at = min(self._renew_at, one.renew_at)
        group = mapping.replayed_for(raw) or self.source.subscription
        if group.lower() == self.source.subscription.lower() or self.source.is_queue:
            self._owner.changed()
        else:
            # Another group's replay, which this subscription's filter let through.
            one.out = True
            self._settlements.append((one, lambda: self._sdk.complete_message(raw), None))

    async def _give_back(self) -> None:
        """Unlock the messages. Closing a session does that without counting a delivery."""
        for one in self.buffer:
            if self._session is None:
                with suppress(MessageLockLostError):
                    await self._call(self._sdk.abandon_message(one.raw))
            elif one.delivered:
                self._redeliveries.note_given_back(self.source, one.raw)


def lost() -> DeliveryLost:
    """Return the error for settling a message that this receiver no longer holds."""
    return DeliveryLost("its lock was lost or given up, so Service Bus delivers it again")


def _resolve(settled: asyncio.Future[None] | None, failure: Exception | None) -> None:
    if settled is None or settled.done():
        return
    if failure is None:
        settled.set_result(None)
    else:
        settled.set_exception(failure)


def _passed(moment: datetime | None) -> bool:
    return moment is not None and moment <= datetime.now(UTC)
