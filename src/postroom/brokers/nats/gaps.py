"""Find the messages that a stream deleted before a group had finished them.

JetStream skips deleted messages without a trace, and a purge even moves its consumers. So a group
keeps a checkpoint: what has been deleted beyond it, less what has been delivered since, is lost.
Redeliveries count as delivered, which makes each count a lower bound.

A consumer compares the stream with the checkpoint (`postroom-tries.GROUP.checkpoint`) when it
starts, every 5 seconds, and when it stops. A loss is certain, and so a problem, in these cases:

- The group receives every subject of the stream, and unread messages were deleted.
- The deleted messages were pending at the group's checkpoint.
- The deleted messages are among those that the group returns at a stop or a pause.

A loss is only the warning `possible_gap` in these cases:

- The group receives some subjects, and messages of unknown subjects were deleted while it was
  stopped or behind.
- A crashed worker had received the messages, or they were unacknowledged at the checkpoint.
  JetStream counts a deleted message as acknowledged.
- The deleted messages could all be another group's replayed dead letters, which can also add to a
  count. That is so if the stream has another consumer, and at least as many dead letters were
  removed since the checkpoint.

A `workqueue` or `interest` stream also deletes what other groups have acknowledged, so there the
warning needs a limit that may have applied. `max_age` may have applied if it has passed since the
checkpoint, or if the group had a backlog and the oldest message has reached half that age. A size
limit may have applied if more messages have arrived than `max_msgs` or `max_msgs_per_subject`
allows, or if the stream is over half of `max_bytes`.

A message that is delivered and then deleted between two checks is not seen if it waits for a retry
in `broker` mode, or if its worker crashes later. `max_msgs_per_subject=1` counts as compaction.
`status` notes that the gaps were not checked on a compacting stream, without a permission, and if
the workers store no checkpoint.
"""

import asyncio
import json
from collections.abc import (
    AsyncIterator,
    Awaitable,
    Callable,
    Collection,
    Iterator,
    Mapping,
    Sequence,
)
from contextlib import asynccontextmanager, contextmanager, suppress
from dataclasses import asdict, dataclass, field, fields, replace
from datetime import datetime
from hashlib import sha256
from typing import Any, Self

from postroom._internal.logs import get_logger
from postroom._internal.tasks import cancel_until_done
from postroom.broker import Gap
from postroom.brokers.client import StorageFull
from postroom.brokers.nats.connection import NotPermitted
from postroom.brokers.nats.failures import ApiFactory
from postroom.brokers.nats.jetstream import JetStream, StoredMessage, any_covers, moment
from postroom.brokers.nats.topology import Names, filters, stored_subjects
from postroom.errors import BrokerUnavailable, TopologyMissing
from postroom.store.gap_log import NOT_CHECKED_WARNING, UncheckedGaps

Info = Mapping[str, Any]
_log = get_logger(__name__)
_CHECK_INTERVAL = 5.0
_LEAVE_TIMEOUT = 1.0
"""Seconds between two checks, and for the last one."""
_COMPACTED = "the stream keeps only the last message of each subject"
_NO_CHECKPOINT = (
    "no worker has stored a checkpoint; it needs the stream {names.attempts}, and permission to "
    "publish to {subject} and $JS.API.STREAM.INFO.{names.consumed_stream}"
)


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
    stored_at: datetime | None = field(default=None, compare=False)
    """The server's time of its message; not part of the payload."""

    def encode(self) -> bytes:
        """Return the payload of its message."""
        values = asdict(self)
        del values["stored_at"]
        return json.dumps(values).encode()

    @classmethod
    def parse(cls, stored: StoredMessage) -> Self | None:
        """Return None for a record that another program wrote."""
        with suppress(ValueError, TypeError, KeyError):
            values = json.loads(stored.data)
            counts = {each.name: int(values[each.name]) for each in fields(cls) if each.type is int}
            return cls(consumers=values["consumers"], stored_at=stored.at, **counts)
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
        if self._is_compacted:
            return []
        if earlier is None or not self._follows(earlier):
            return self._undelivered(is_reading=is_reading)
        delivered = self._deliveries - earlier.deliveries
        position = earlier.position
        end = min(self._deleted, max(self._deleted, min(self._delivered)) - delivered)
        gaps = self._unacknowledged(earlier, is_reading=is_reading)
        if is_reading and self._deletes_acknowledged:
            gaps = [gap for gap in gaps if gap.is_certain]
        replays = self._other_replays(earlier.removed_letters)
        if self._receives_everything and end - position > replays:
            gaps.append(self._gap(position, end))
        else:
            # Only the messages that the server counted as pending are known to be the group's.
            undelivered = earlier.pending - delivered
            remaining = 0 if self._deleted >= earlier.last else self._total("num_pending")
            gaps.append(self._gap(position, min(position + undelivered - remaining, end)))
            if not is_reading or 0 < undelivered <= remaining:
                gaps.append(self._gap(position, end, is_certain=False))
        may_be_lost = self._may_have_reached_limit(earlier)
        return [gap for gap in gaps if gap.count > 0 and (gap.is_certain or may_be_lost)]

    def why_unchecked(self, earlier: Checkpoint | None) -> str | None:
        """Return why `gaps` can miss a loss."""
        if self._is_compacted:
            return _COMPACTED
        if earlier is None and self._deleted and self._deliveries:
            subject = self.names.checkpoint(self.group)
            return _NO_CHECKPOINT.format(names=self.names, subject=subject)
        return None

    def _undelivered(self, *, is_reading: bool) -> list[Gap]:
        """Return what was deleted after the last delivery, for a group without a checkpoint."""
        gap = self._gap(max(self._delivered), self._deleted)
        if gap.count <= 0:
            return []
        if self._receives_everything:
            return [replace(gap, is_certain=gap.count > self._other_replays(0))]
        may_be_lost = not is_reading and self._may_have_reached_limit(None)
        return [replace(gap, is_certain=False)] if may_be_lost else []

    def _may_have_reached_limit(self, earlier: Checkpoint | None) -> bool:
        """Return False if acknowledgements, also those of other groups, explain the deletions."""
        if not self._deletes_acknowledged:
            return True
        config, state = self.stream["config"], self.stream["state"]
        now = self.now
        since = (earlier and earlier.stored_at) or moment(self.stream["created"])
        age = now - since
        if earlier is not None and (earlier.pending or earlier.unacknowledged):
            # Its backlog is older than the checkpoint, and at risk from half the age limit on.
            oldest_at = moment(state["first_ts"]) if state["messages"] else now
            age = max(age, 2 * (now - oldest_at))
        later_messages = state["last_seq"] - (earlier.ack_floor if earlier else 0)
        usage = {"max_age": age.total_seconds() * 1e9, "max_msgs_per_subject": later_messages}
        if config.get("discard") == "old":
            usage |= {"max_msgs": later_messages, "max_bytes": 2 * state["bytes"]}
        return any(0 < config.get(limit, 0) < used for limit, used in usage.items())

    def deleted_among(self, returned: Collection[int]) -> list[Gap]:
        """Return the loss of those messages that the stream deleted while a consumer held them."""
        lost = [sequence for sequence in returned if sequence <= self._deleted]
        if not lost or self._is_compacted:
            return []
        # Otherwise a peer may have received and acknowledged them.
        is_certain = not self._deletes_acknowledged
        return [self._gap(max(lost) - len(lost), max(lost), is_certain=is_certain)]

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
    def now(self) -> datetime:
        """The server's time."""
        return moment(self.stream.get("ts") or self.stream["state"]["last_ts"])

    @property
    def has_reader(self) -> bool:
        """Whether a pull request is waiting for messages."""
        return self._total("num_waiting") > 0

    @property
    def is_overtaken(self) -> bool:
        """Whether the deletions have passed the last delivery."""
        return self._deleted > max(self._delivered)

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
    def _deletes_acknowledged(self) -> bool:
        """True for the retentions `workqueue` and `interest`."""
        return bool(self.stream["config"].get("retention") != "limits")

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
    def _receives_everything(self) -> bool:
        topics = _topics(self.names, self.consumers)
        stored = self.names.topics_in(stored_subjects(self.stream["config"]))
        return all(any_covers(topics, subject) for subject in stored)

    @property
    def _digest(self) -> str:
        created = sorted(str(consumer["created"]) for consumer in self.consumers)
        return sha256(" ".join(created).encode()).hexdigest()[:16]

    def _gap(self, after: int, last: int, *, is_certain: bool = True) -> Gap:
        stream = self.names.consumed_stream
        return Gap(
            group=self.group,
            topic=_topic_of(self.names, self.consumers),
            log=f"stream {stream} (created {self.stream['created']})",
            start=after + 1,
            end=last + 1,
            is_certain=is_certain,
        )


def _topics(names: Names, consumers: Sequence[Info]) -> list[str]:
    subjects = (subject for info in consumers for subject in filters(info["config"]))
    return sorted(names.topics_in(subjects))


def _topic_of(names: Names, consumers: Sequence[Info]) -> str:
    """Return the `Gap.topic` of a group with these consumers."""
    topics = _topics(names, consumers)
    return names.consumed_stream if topics in ([], [">"]) else ", ".join(topics)


async def read_checkpoint(api: JetStream, names: Names, group: str) -> Checkpoint | None:
    """Return the group's checkpoint. Read it before the state that it is compared with."""
    stored = await api.message(names.attempts, {"last_by_subj": names.checkpoint(group)})
    return None if stored is None else Checkpoint.parse(stored)


async def read_state(api: JetStream, parts: Sequence[Names], group: str) -> GroupState | None:
    """Return None if a part is missing. Raises NotPermitted or BrokerUnavailable."""
    name = parts[0].consumed_stream
    removed_letters = 0
    # First, so that a checkpoint counts no replay beyond its position.
    with suppress(NotPermitted):
        if name == parts[0].stream and (dead := await api.stream(parts[0].dead)):
            removed_letters = int(dead["state"]["last_seq"]) - int(dead["state"]["messages"])
    stream = await api.stream(name)
    try:
        consumers = [await api.consumer(name, part.consumer(group)) for part in parts]
    except NotPermitted:  # the role of `status` may only list them
        by_name = {info["name"]: info for info in await api.consumers(name)}
        consumers = [by_name.get(part.consumer(group)) for part in parts]
    if stream is None or None in consumers:
        return None
    return GroupState(parts[0], group, stream, list(filter(None, consumers)), removed_letters)


async def current_gaps(
    api: JetStream,
    parts: Sequence[Names],
    group: str,
    consumers: Sequence[Info],
    unchecked: UncheckedGaps,
) -> tuple[Gap, ...]:
    """Return the gaps that no consumer has recorded yet; add a skipped check to `unchecked`."""
    key = group, _topic_of(parts[0], consumers)
    checkpoint = None
    try:
        checkpoint = await read_checkpoint(api, parts[0], group)
    except NotPermitted as error:
        unchecked[key] = error.reason
    try:
        state = await read_state(api, parts, group)
    except NotPermitted as error:
        unchecked[key] = error.reason
        return ()
    if state is None:
        unchecked[key] = "one of its consumers is missing"
        return ()
    if reason := state.why_unchecked(checkpoint):
        unchecked.setdefault(key, reason)
    # If the checkpoint is unreadable, the workers may know better than a possible gap.
    is_reading = state.has_reader or (checkpoint is None and key in unchecked)
    return tuple(state.gaps(checkpoint, is_reading=is_reading))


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
        self._has_warned = False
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
                async with asyncio.timeout(_LEAVE_TIMEOUT):
                    await self._check(returned, is_last=True)

    async def _repeat(self) -> None:
        while True:
            await asyncio.sleep(_CHECK_INTERVAL)
            with suppress(BrokerUnavailable):  # the subscription detects outages itself
                await self._check()

    async def _check(self, returned: Collection[int] = (), *, is_last: bool = False) -> None:
        api = await self._connect()
        earlier, state = self._unstored, None
        with self._warning_of(NotPermitted):
            earlier = earlier or await read_checkpoint(api, self._parts[0], self._group)
        with self._warning_of(NotPermitted):
            state = await read_state(api, self._parts, self._group)
        if state is None:
            return
        # A worker with a full window sends no pull request, and misses what expires meanwhile.
        has_kept_up = self._has_checked and (is_last or not state.is_overtaken)
        gaps = state.gaps(earlier, is_reading=has_kept_up or state.has_reader)
        for gap in (*state.deleted_among(returned), *gaps):
            await self._record(gap)
        self._has_checked = True
        checkpoint = state.checkpoint(earlier, len(returned))
        # A pending message may have arrived after the stream was read.
        if checkpoint.pending and (stream := await api.stream(state.names.consumed_stream)):
            checkpoint = replace(checkpoint, last=int(stream["state"]["last_seq"]))
        if checkpoint != earlier or is_last:  # its time tells how long the group has been stopped
            await self._store(api, replace(checkpoint, stored_at=state.now))

    async def _store(self, api: JetStream, checkpoint: Checkpoint) -> None:
        names = self._parts[0]
        self._unstored = checkpoint
        with self._warning_of(NotPermitted, StorageFull, TopologyMissing):
            await api.store(names.attempts, names.checkpoint(self._group), b"", checkpoint.encode())
            self._unstored = None

    @contextmanager
    def _warning_of(self, *kinds: type[BrokerUnavailable]) -> Iterator[None]:
        """Suppress these errors, and log the first one."""
        try:
            yield
        except kinds as error:
            if not self._has_warned:
                _log.warning(NOT_CHECKED_WARNING, self._group, error.reason)
            self._has_warned = True
