"""Find the messages that a stream deleted before a group had finished them.

JetStream skips deleted messages without a trace, and a purge even moves its consumers. So a group
keeps a checkpoint: what has been deleted beyond it, less what has been delivered since, is lost.
Redeliveries count as delivered, which makes each count a lower bound.
"""

import asyncio
import json
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from dataclasses import asdict, dataclass, fields, replace
from hashlib import sha256
from typing import Any, Self

from postroom._internal.tasks import cancel_until_done, timeout_after
from postroom.broker import Gap
from postroom.brokers.client import StorageFull
from postroom.brokers.nats.connection import NotPermitted
from postroom.brokers.nats.failures import ApiFactory
from postroom.brokers.nats.jetstream import JetStream, any_covers
from postroom.brokers.nats.topology import Names, filters, stored_subjects
from postroom.errors import BrokerUnavailable, TopologyMissing

Info = Mapping[str, Any]
_CHECK_INTERVAL = 5.0
_LEAVE_TIMEOUT = 1.0
"""Seconds between two checks, and for the last one."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Checkpoint:
    """Where a group was at one moment, over all its partitions."""

    consumers: str
    """A digest of its consumers; an operator who creates them again chooses a new start."""
    position: int
    """Up to this stream sequence, every message was delivered, recorded as lost, or not wanted."""
    ack_floor: int
    """Up to this stream sequence, no delivered message was waiting for its acknowledgement."""
    deliveries: int
    pending: int
    """The messages that it had yet to receive, all of them up to `last`."""
    last: int
    unacknowledged: int
    returned: int
    """Those of the unacknowledged messages that a consumer returned when it left."""
    removed_letters: int = 0
    """See `GroupState`; 0 if their replays may lie beyond `position`."""

    @classmethod
    def parse(cls, data: bytes) -> Self | None:
        """Return None for a record that another program wrote."""
        with suppress(ValueError, TypeError, KeyError):
            values = json.loads(data)
            names = [field.name for field in fields(cls) if field.type is int]
            return cls(consumers=values["consumers"], **{name: int(values[name]) for name in names})
        return None


@dataclass(frozen=True, slots=True)
class GroupState:
    """A group's stream and consumers. The stream was read first, so no delivery is missed."""

    names: Names
    group: str
    stream: Info
    consumers: Sequence[Info]
    removed_letters: int = 0
    """How many dead letters of all groups are gone; each may have been replayed into the stream."""

    def gaps(self, earlier: Checkpoint | None, *, is_reading: bool) -> list[Gap]:
        """Return the losses since the checkpoint; `is_reading` if a consumer has been running."""
        config = self.stream["config"]
        if self._is_compacted:
            return []
        if earlier is None or not self._follows(earlier):
            gap = self._gap(max(self._delivered), self._deleted)
            gap = replace(gap, is_certain=gap.count > self._other_replays(0))
            return [gap] if self._receives_everything and gap.count > 0 else []
        delivered = self._deliveries - earlier.deliveries
        position = earlier.position
        end = min(self._deleted, max(self._deleted, min(self._delivered)) - delivered)
        # With other retentions, the first sequence moves with the acknowledgements of all groups.
        has_limits = config.get("retention") == "limits"
        gaps = self._unacknowledged(earlier, is_reading=is_reading) if has_limits else []
        replays = self._other_replays(earlier.removed_letters)
        if self._receives_everything and end - position > replays:
            gaps.append(self._gap(position, end))
        elif has_limits:
            # Only the messages that the server counted as pending are known to be the group's.
            undelivered = earlier.pending - delivered
            remaining = 0 if self._deleted >= earlier.last else self._total("num_pending")
            gaps.append(self._gap(position, min(position + undelivered - remaining, end)))
            if not is_reading or 0 < undelivered <= remaining:
                gaps.append(self._gap(position, end, is_certain=False))
        return [gap for gap in gaps if gap.count > 0]

    def deleted_among(self, returned: Collection[int]) -> list[Gap]:
        """Return the loss of those messages that the stream deleted while a consumer held them."""
        lost = [sequence for sequence in returned if sequence <= self._deleted]
        if not lost or self._is_compacted or self.stream["config"].get("retention") != "limits":
            return []
        return [self._gap(max(lost) - len(lost), max(lost))]

    def _unacknowledged(self, earlier: Checkpoint, *, is_reading: bool) -> list[Gap]:
        """Return the messages that were deleted after their delivery, perhaps without an ack.

        The server counts them as acknowledged, so only those that were returned are a certain loss.
        """
        end = min(self._deleted, earlier.position)
        start = earlier.ack_floor
        if self._deliveries == earlier.deliveries:
            remaining = min(self._total("num_ack_pending"), earlier.position - end)
            lost_after = min(max(end - earlier.returned + remaining, start), end)
            gone_after = max(end - earlier.unacknowledged + remaining, start)
            return [self._gap(lost_after, end), self._gap(gone_after, lost_after, is_certain=False)]
        if not is_reading:  # a consumer has crashed since the checkpoint
            end = min(self._deleted, max(self._delivered))
        return [self._gap(start, end, is_certain=False)]

    def checkpoint(self, earlier: Checkpoint | None, returned: int) -> Checkpoint:
        """Return the present position, after its gaps have been recorded."""
        last = int(self.stream["state"]["last_seq"])
        pending = self._total("num_pending")
        unacknowledged = self._total("num_ack_pending")
        position = max(*self._delivered, self._deleted, 0 if pending else last)
        return Checkpoint(
            consumers=self._digest,
            position=position,
            ack_floor=self._ack_floor(earlier, position),
            deliveries=self._deliveries,
            pending=pending,
            last=last,
            unacknowledged=unacknowledged,
            returned=min(returned, unacknowledged),
            removed_letters=0 if pending else self.removed_letters,
        )

    @property
    def has_reader(self) -> bool:
        """Whether a pull request is waiting for messages."""
        return self._total("num_waiting") > 0

    def _ack_floor(self, earlier: Checkpoint | None, position: int) -> int:
        waiting = (consumer for consumer in self.consumers if consumer["num_ack_pending"])
        floors = [int(consumer["ack_floor"]["stream_seq"]) for consumer in waiting]
        # The server's floor stays at the last ack, which for a rare subject is long ago.
        known = earlier.ack_floor if earlier is not None and self._follows(earlier) else 0
        return max(min(floors, default=position), known, self._deleted)

    def _follows(self, earlier: Checkpoint) -> bool:
        return earlier.consumers == self._digest and earlier.deliveries <= self._deliveries

    def _other_replays(self, earlier_letters: int) -> int:
        """Return at most how many messages were for another group alone."""
        is_shared = self.stream["state"]["consumer_count"] > len(self.consumers)
        return max(self.removed_letters - earlier_letters, 0) if is_shared else 0

    def _total(self, name: str) -> int:
        return sum(int(consumer[name]) for consumer in self.consumers)

    @property
    def _is_compacted(self) -> bool:
        return bool(self.stream["config"].get("max_msgs_per_subject") == 1)

    @property
    def _deleted(self) -> int:
        """The sequence up to which all messages are deleted."""
        return max(int(self.stream["state"]["first_seq"]) - 1, 0)

    @property
    def _delivered(self) -> list[int]:
        return [int(consumer["delivered"]["stream_seq"]) for consumer in self.consumers]

    @property
    def _deliveries(self) -> int:
        return sum(int(consumer["delivered"]["consumer_seq"]) for consumer in self.consumers)

    @property
    def _topics(self) -> list[str]:
        subjects = (subject for info in self.consumers for subject in filters(info["config"]))
        return sorted(self.names.topics_in(subjects))

    @property
    def _receives_everything(self) -> bool:
        topics = self._topics
        stored = self.names.topics_in(stored_subjects(self.stream["config"]))
        return all(any_covers(topics, subject) for subject in stored)

    @property
    def _digest(self) -> str:
        created = sorted(str(consumer["created"]) for consumer in self.consumers)
        return sha256(" ".join(created).encode()).hexdigest()[:16]

    def _gap(self, after: int, last: int, *, is_certain: bool = True) -> Gap:
        stream = self.names.consumed_stream
        topics = self._topics
        return Gap(
            group=self.group,
            topic=stream if topics in ([], [">"]) else ", ".join(topics),
            log=f"stream {stream} (created {self.stream['created']})",
            start=after + 1,
            end=last + 1,
            is_certain=is_certain,
        )


async def read_checkpoint(api: JetStream, names: Names, group: str) -> Checkpoint | None:
    """Return the group's checkpoint. Read it before the state that it is compared with."""
    with suppress(NotPermitted):
        stored = await api.message(names.attempts, {"last_by_subj": names.checkpoint(group)})
        return None if stored is None else Checkpoint.parse(stored.data)
    return None


async def read_state(api: JetStream, parts: Sequence[Names], group: str) -> GroupState | None:
    """Return None if a part is missing or forbidden. Raises BrokerUnavailable."""
    name = parts[0].consumed_stream
    removed_letters = 0
    # First, so that a checkpoint counts no replay beyond its position.
    with suppress(NotPermitted):
        if name == parts[0].stream and (dead := await api.stream(parts[0].dead)):
            removed_letters = int(dead["state"]["last_seq"]) - int(dead["state"]["messages"])
    try:
        stream = await api.stream(name)
        consumers = [await api.consumer(name, part.consumer(group)) for part in parts]
    except NotPermitted:
        return None
    if stream is None or None in consumers:
        return None
    return GroupState(parts[0], group, stream, list(filter(None, consumers)), removed_letters)


async def current_gaps(api: JetStream, parts: Sequence[Names], group: str) -> tuple[Gap, ...]:
    """Return the gaps that no consumer has recorded yet; changes nothing."""
    checkpoint = await read_checkpoint(api, parts[0], group)
    state = await read_state(api, parts, group)
    return () if state is None else tuple(state.gaps(checkpoint, is_reading=state.has_reader))


class GapWatch:
    """Records the gaps of one subscription, and moves the group's checkpoint past them."""

    def __init__(
        self,
        connect: ApiFactory,
        parts: Sequence[Names],
        group: str,
        record: Callable[[Gap], Awaitable[None]],
    ) -> None:
        self._connect = connect
        self._parts = parts
        self._group = group
        self._record = record
        self._has_checked = False
        self._unstored: Checkpoint | None = None
        """The checkpoint, while the server does not take it."""

    @asynccontextmanager
    async def watching(self, returned: Collection[int]) -> AsyncIterator[None]:
        """Check before, during and after a subscription. Raises BrokerUnavailable at first.

        At the end, `returned` has the sequences that the subscription did not acknowledge.
        """
        await self._check()
        repeating = asyncio.create_task(self._repeat())
        try:
            yield
        finally:
            cancel_until_done(repeating)
            await asyncio.wait((repeating,))
            with suppress(BrokerUnavailable, TimeoutError):  # the checkpoint stays
                async with timeout_after(_LEAVE_TIMEOUT):
                    await self._check(returned)

    async def _repeat(self) -> None:
        while True:
            await asyncio.sleep(_CHECK_INTERVAL)
            with suppress(BrokerUnavailable):  # the subscription detects outages itself
                await self._check()

    async def _check(self, returned: Collection[int] = ()) -> None:
        api = await self._connect()
        earlier = self._unstored or await read_checkpoint(api, self._parts[0], self._group)
        if (state := await read_state(api, self._parts, self._group)) is None:
            return
        gaps = state.gaps(earlier, is_reading=self._has_checked or state.has_reader)
        for gap in (*state.deleted_among(returned), *gaps):
            await self._record(gap)
        self._has_checked = True
        if (checkpoint := state.checkpoint(earlier, len(returned))) != earlier:
            await self._store(api, checkpoint)

    async def _store(self, api: JetStream, checkpoint: Checkpoint) -> None:
        names = self._parts[0]
        data = json.dumps(asdict(checkpoint)).encode()
        self._unstored = checkpoint
        with suppress(NotPermitted, StorageFull, TopologyMissing):
            await api.store(names.attempts, names.checkpoint(self._group), b"", data)
            self._unstored = None
