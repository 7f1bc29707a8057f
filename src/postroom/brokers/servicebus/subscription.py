"""Receive a group's topics through one receiver for each entity or open session.

A process keeps up to `max_sessions` sessions open per topic, and no more than the consumer's
`prefetch`. It keeps busy sessions while it is below that number. Within a session, each
acknowledgement takes a round trip. With `sessions=false`, a process opens up to 16 receivers per
topic, as its `concurrency` needs them. On an existing entity it uses one receiver, which keeps the
order.

The keys of a partition's session are handled concurrently. A slow key delays the others once its
messages fill the session's share of `prefetch`. In `broker` mode, a retry delays only its key until
1,000 messages of the session are waiting; then the whole session waits.
"""

import asyncio
from collections.abc import Mapping, Sequence

from azure.servicebus import NEXT_AVAILABLE_SESSION
from azure.servicebus.exceptions import (
    OperationTimeoutError,
    SessionCannotBeLockedError,
    SessionLockLostError,
)

from postroom._internal.logs import get_logger
from postroom._internal.tasks import task_group
from postroom.brokers.servicebus import errors, mapping
from postroom.brokers.servicebus.buffer import Locked
from postroom.brokers.servicebus.client import Namespace
from postroom.brokers.servicebus.delivery import ServiceBusDelivery
from postroom.brokers.servicebus.names import Source
from postroom.brokers.servicebus.receiver import READ_TIMEOUT, Receiver
from postroom.brokers.servicebus.redelivery import RedeliveryDetector
from postroom.brokers.subscription import BufferedSubscription
from postroom.errors import BrokerUnavailable, TopologyMissing

_LINK_PREFETCH = 20
"""What the SDK may buffer. With 0, it releases messages between reads, which reorders them."""
_ACCEPT_WAIT = 10
"""Seconds for which the service holds a request for a session; its reply is the heartbeat."""
_MAX_RECEIVERS = 16
_UNANSWERED = 3.0
"""Seconds; longer than it takes to open a session that is available."""
_WAITING_SESSIONS = 4
"""Sessions that wait for a retry may raise the open ones to this many times the limit."""
_NO_SESSION = (OperationTimeoutError, SessionCannotBeLockedError, SessionLockLostError)
_log = get_logger(__name__)


class Subscription(BufferedSubscription[ServiceBusDelivery]):
    """Opens sessions as they become available, up to a limit for each source."""

    def __init__(
        self,
        namespace: Namespace,
        sources: Sequence[Source],
        *,
        prefetch: int,
        max_sessions: int,
        partitions: int | None,
        redeliveries: RedeliveryDetector,
        delivery_limits: Mapping[Source, int],
    ) -> None:
        """Use sessions unless `max_sessions` is 0."""
        super().__init__()
        self._namespace = namespace
        self._sources = sources
        self._redeliveries = redeliveries
        self._delivery_limits = delivery_limits
        self.is_counted = not max_sessions
        self.prefetch = prefetch
        self._max_sessions = max_sessions
        self._partitions = partitions
        self._warned: set[Source] = set()
        self._limit = min(max_sessions, prefetch)
        self.refused = False
        """Whether the service refused a receiver, because an option does not fit the entity."""
        self.receivers: list[Receiver] = []
        self._tasks: set[asyncio.Task[None]] = set()
        self._opening: dict[asyncio.Task[None] | None, tuple[Source, float]] = {}
        self._empty: set[Source] = set()
        """The sources whose last request for a session found none."""
        self._now = asyncio.get_running_loop().time

    async def join(self, *, after_refusal: bool) -> None:
        """Check that the entities can be read, and start receiving. Raises BrokerUnavailable.

        With `after_refusal`, also wait to see whether the service refuses the receivers again.
        """
        for source in self._sources:
            self._start(source)
        async with task_group() as group:
            for source in self._sources:
                group.create_task(self._check(source))
        if after_refusal and self._tasks:
            await asyncio.wait(self._tasks, timeout=_UNANSWERED, return_when="FIRST_COMPLETED")
        if self._failure is not None:
            raise BrokerUnavailable(self._failure)

    async def leave(self) -> None:
        """Give back all unsettled messages; idempotent."""
        self.closed = True
        self._changed.set()
        for task in self._opening:
            if task is not None:
                task.cancel()
        for receiver in self.receivers:
            receiver.stop()
        try:
            if self._tasks:
                await asyncio.wait(self._tasks, timeout=self._namespace.timeout)
        finally:
            for task in self._tasks:
                task.cancel()

    async def resize(self, prefetch: int) -> bool:
        """Change the prefetch, and keep all locks."""
        self.prefetch = prefetch
        self._limit = min(self._max_sessions, prefetch)
        self.changed()
        return True

    def share(self, receiver: Receiver) -> int:
        """Divide the prefetch window among the receivers that hold messages."""
        others = sum(bool(one.buffer) for one in self.receivers if one is not receiver)
        return max(1, self.prefetch // (others + 1))

    def at_limit(self, source: Source) -> bool:
        """Return whether no request for a session is pending; below the limit, one always is."""
        return not self._requests(source)

    def has_backlog(self, source: Source) -> bool:
        """Return False only if a request for a session has found none for a while."""
        ages = [self._now() - since for since in self._requests(source)]
        return not ages or (source not in self._empty and max(ages) < _UNANSWERED)

    def add_receiver(self, source: Source) -> None:
        """Open another receiver without sessions: each settles one message per round trip."""
        if source.has_foreign_topic:
            return  # its producer may set no sessions, and only one receiver keeps the order
        opened = sum(one.source == source for one in self.receivers)
        if opened < _MAX_RECEIVERS and self.at_limit(source) and not self.closed:
            self._start(source)

    def is_spare(self, receiver: Receiver) -> bool:
        """Return whether the receiver's source has another one."""
        return sum(one.source == receiver.source for one in self.receivers) > 1

    def check_session(self, source: Source, locked: Locked) -> None:
        """Warn, once per source, if a relay has not put the message in its partition."""
        key, raw = locked.message.key, locked.raw
        if (
            self._partitions is None
            or key is None
            or source in self._warned
            or mapping.is_foreign(raw)
        ):
            return
        if mapping.session_in(raw) != mapping.session_of(key, self._partitions):
            self._warned.add(source)
            _log.warning(
                "message %r of %s was not sent with partitions=%d, so its key may be out of "
                "order: give all relays that option, and check this URL with `postroom doctor`",
                locked.message.id,
                source,
                self._partitions,
            )

    def changed(self) -> None:
        """Wake the iterator, and ask for another session where that has become possible."""
        self._changed.set()
        for source in self._sources:
            if self.at_limit(source):
                self._accept_more(source, 1)

    def _next(self) -> ServiceBusDelivery | None:
        if len(self._in_flight) >= self.prefetch:
            return None
        now = self._now()
        for receiver in self.receivers:
            if (locked := receiver.buffer.next(now)) is not None and receiver.holds(locked):
                # The others go first next time.
                self.receivers.remove(receiver)
                self.receivers.append(receiver)
                limit = self._delivery_limits.get(receiver.source)
                delivery = ServiceBusDelivery(locked, receiver, self._answered, limit)
                self.track(delivery)
                return delivery
        return None

    def _answered(self, delivery: ServiceBusDelivery) -> None:
        self.untrack(delivery)
        self.changed()

    async def _check(self, source: Source) -> None:
        """Open the dead-letter queue: a request for a session is answered only if there is one."""
        try:
            async with self._namespace.dead_letter_queue(source):
                pass
        except TopologyMissing as error:
            hint = f"; if {source.topic} is a queue, add the option queues={source.topic}"
            raise TopologyMissing(error.reason + ("" if source.is_queue else hint)) from error
        except BrokerUnavailable as error:
            raise self._explain(error.__cause__ or error, source) from error

    def _requests(self, source: Source) -> list[float]:
        """Return when each pending request for a session of this source began."""
        return [since for one, since in self._opening.values() if one == source]

    def _accept_more(self, source: Source, most: int) -> None:
        if self.closed or self._failure is not None or len(self._in_flight) >= self.prefetch:
            return
        now, pending = self._now(), len(self._requests(source))
        opened = [one for one in self.receivers if one.source == source]
        free = min(
            self._limit - sum(not one.buffer.delayed(now) for one in opened),
            self._max_sessions * _WAITING_SESSIONS - len(opened),
        )
        if not self._max_sessions:
            free = 1 - len(opened)
        for _ in range(min(most, free - pending)):
            self._start(source)

    def _start(self, source: Source) -> None:
        task = asyncio.ensure_future(self._receive(source))
        self._opening[task] = source, self._now()
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _receive(self, source: Source) -> None:
        try:
            receiver = await self._open(source)
            if receiver is None:
                self._empty.add(source)
            else:
                self._empty.discard(source)
                self.receivers.append(receiver)
                try:
                    # Opening takes the SDK half a second, so a backlog needs many requests at once.
                    self._accept_more(source, 2)
                    await receiver.run()
                finally:
                    self.receivers.remove(receiver)
                if self.has_backlog(source):
                    self._accept_more(source, 1)
        except Exception as error:  # noqa: BLE001 - the SDK does not wrap all of its errors
            self.refused |= errors.is_refusal(error)
            self.fail(self._explain(error, source).reason)
        self.changed()

    async def _open(self, source: Source) -> Receiver | None:
        """Open a receiver; return None if throttled, or if no session became available."""
        sessions, ahead = self._max_sessions > 0, min(self.prefetch, _LINK_PREFETCH)
        try:
            link = self._namespace.receiver(
                source,
                session_id=NEXT_AVAILABLE_SESSION if sessions else None,
                max_wait_time=_ACCEPT_WAIT,
                prefetch_count=ahead,
                socket_timeout=READ_TIMEOUT,
            )
            await link.open(extra=_ACCEPT_WAIT if sessions else 0)
            return Receiver(link, source, self, credit=ahead + 1, redeliveries=self._redeliveries)
        except Exception as error:
            if errors.is_throttled(error):
                await asyncio.sleep(errors.THROTTLE_PAUSE)
            elif not (sessions and isinstance(error, _NO_SESSION)):
                raise
            return None
        finally:
            del self._opening[asyncio.current_task()]

    def _explain(self, error: BaseException, source: Source) -> BrokerUnavailable:
        sessions = self._max_sessions > 0
        return errors.cannot_receive(error, self._namespace.place, source, sessions=sessions)
