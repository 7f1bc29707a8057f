"""Find the entries that were trimmed before a group had read them.

Redis shows such a gap only until the group reads past it. A script therefore notes it in a key,
where it stays until the consumer has recorded it.

The key is `postroom.gap:GROUP:TOPIC`. A gap needs Redis 7 and the group's `entries-read`, which
Postroom sets when it creates the group. Workers also write that number as they read and when they
stop, because Redis 7.0 loses it in a restart or a failover, after which `status` may overstate a
backlog.

With `delete_acked`, a trim while no consumer runs is only the warning `possible_gap`, because a
failover can look the same. After `XGROUP SETID`, no gap shows until a consumer has caught up.
`status` notes that the gaps were not checked if a trim may have hit such a group, on Redis 6, and
without a permission. A dead letter that was replayed for another group counts as lost if it is
trimmed before this group has passed it. The count can be too low if several workers share a stream
without partitions while it is trimmed.
"""

import asyncio
import time
from collections import Counter
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import suppress

from postroom._internal.logs import get_logger
from postroom.broker import Gap
from postroom.brokers.redis import scripts
from postroom.brokers.redis.client import Client
from postroom.brokers.redis.protocol import describe
from postroom.brokers.redis.topology import Names
from postroom.errors import BrokerUnavailable
from postroom.store.gap_log import NOT_CHECKED_WARNING

_log = get_logger(__name__)
_CHECK_INTERVAL = 0.1
"""The fewest seconds between two checks, so that a busy consumer does not pay for each read."""
_RECORD_INTERVAL = 5.0
"""The same for records, because a consumer that is too slow finds a new loss at each check."""
_NOT_COUNTED = (
    "the server has not counted the group's reads; that needs Redis 7 and, after XGROUP SETID or "
    "for another program's group, a worker that has caught up"
)


class StreamGap:
    """The gap of one group in one stream. Its calls can raise BrokerUnavailable."""

    def __init__(
        self, client: Client, names: Names, group: str, topic: str, consumer: str = ""
    ) -> None:
        self._client = client
        self._keys = [names.stream(topic), names.gap(group, topic), names.left(group, topic)]
        self._group = group
        self._redis_group = names.group(group)
        self._topic = topic
        self._consumer = consumer
        self.received = 0
        """How many new entries the consumer has read since the last `note`."""
        self._earlier: tuple[int, int] | None = None
        """The group's number of read entries at the last `note`, if trusted, and the time."""
        self._note = b""
        self.why_unchecked: str | None = None
        """Why the last check could miss a loss."""
        self._has_warned = False

    async def read(self) -> Gap | None:
        """Return the gap, and change nothing."""
        await self._check("read")
        return self._gap()

    async def start(self) -> None:
        """Let Redis count the entries that a new group reads; without that, it shows no gap."""
        await self._check("start")

    async def note(self) -> bool:
        """Keep the gap beyond the group's next read; return whether there is one.

        The consumer must not be reading meanwhile.
        """
        since = () if self._earlier is None else (*self._earlier, self._consumer, self.received)
        self._earlier, self.received = None, 0
        await self._check("note", *since)
        if self.why_unchecked and not self._has_warned:
            self._has_warned = True
            _log.warning(NOT_CHECKED_WARNING, self._group, self.why_unchecked)
        return bool(self._note)

    async def record(self, record: Callable[[Gap], Awaitable[None]]) -> None:
        """Pass on the noted gap, and then delete its note unless that has grown."""
        note = self._note
        if (gap := self._gap()) is not None:
            await record(gap)
            await self._client.script(scripts.GAP, self._keys, self._redis_group, "forget", note)

    async def keep(self) -> None:
        """Make the number of entries that the group has read outlast a restart of the server."""
        await self._client.script(scripts.GAP, self._keys, self._redis_group, "keep")

    async def leave(self) -> None:
        """Tell the other consumers that one may have read entries, although it is not listed."""
        await self._client.script(scripts.GAP, self._keys, self._redis_group, "leave")

    async def _check(self, *arguments: str | int) -> None:
        reply = await self._client.script(scripts.GAP, self._keys, self._redis_group, *arguments)
        if isinstance(reply, list):
            self._note, read, time_ms, is_uncounted = reply
            self._earlier = None if read < 0 else (read, time_ms)
            self.why_unchecked = _NOT_COUNTED if is_uncounted else None
        elif "no such key" not in str(reply):  # other commands report a missing stream
            self.why_unchecked = describe(reply)

    def _gap(self) -> Gap | None:
        if not self._note:
            return None
        entry, start, count, *marks = self._note.decode().split()
        log = f"stream {self._keys[0].decode()} after entry {entry}"
        end = int(start) + int(count)
        return Gap(
            group=self._group,
            topic=self._topic,
            log=log,
            start=int(start),
            end=end,
            is_certain=not marks,
        )


class GapWatch:
    """Checks the streams of one reader before its reads, and records their gaps."""

    def __init__(
        self, streams: Mapping[str, StreamGap], record: Callable[[Gap], Awaitable[None]] | None
    ) -> None:
        """Watch these streams by topic. Without `record`, the gaps stay noted in Redis."""
        self._streams = streams
        self._record = record
        self._check_at = self._record_at = 0.0
        self._recording: asyncio.Task[None] | None = None

    @property
    def is_due(self) -> bool:
        """Whether the next read needs a `check` first."""
        return time.monotonic() >= self._check_at

    def received(self, topics: Iterable[str]) -> None:
        """Count the entries of a read, given the topic of each."""
        for topic, count in Counter(topics).items():
            self._streams[topic].received += count

    async def check(self) -> None:
        """Note the gaps, and start to record them. Raises BrokerUnavailable."""
        noted = [stream for stream in self._streams.values() if await stream.note()]
        now = time.monotonic()
        self._check_at = now + _CHECK_INTERVAL
        is_idle = self._recording is None or self._recording.done()
        if noted and is_idle and now >= self._record_at:
            self._record_at = now + _RECORD_INTERVAL
            self._recording = asyncio.ensure_future(self._record_all(noted))

    async def close(self) -> None:
        """Stop recording; the notes stay for the next consumer."""
        if self._recording is not None:
            self._recording.cancel()
            await asyncio.wait((self._recording,))

    async def _record_all(self, streams: Sequence[StreamGap]) -> None:
        if self._record is not None:
            with suppress(BrokerUnavailable):  # the note stays, and the reader reports the outage
                for stream in streams:
                    await stream.record(self._record)
