"""Run the Redis commands of one consumer in a consumer group.

A message that waits for a retry stays pending under the consumer name `postroom:later`, and does
not count towards the prefetch. A consumer that was frozen past its lease stops delivering the
messages that others have claimed, and its late acknowledgements are refused. With `delete_acked`,
every acknowledgement checks the number of groups atomically.
"""

import asyncio
from collections.abc import Collection, Sequence
from dataclasses import dataclass, field, replace

from redis.exceptions import ResponseError

from postroom._internal.store_clock import store_now
from postroom.broker import APPLY
from postroom.brokers.mapping import decode_text
from postroom.brokers.partitions import MOVE, mismatch
from postroom.brokers.redis import mapping, scripts
from postroom.brokers.redis.client import Client
from postroom.brokers.redis.gaps import StreamGap
from postroom.brokers.redis.layout import Layouts
from postroom.brokers.redis.mapping import Fields
from postroom.brokers.redis.protocol import (
    MISSING_GROUP,
    Reply,
    command,
    describe,
    has_prefix,
    is_demoted,
)
from postroom.brokers.redis.scripts import Script
from postroom.brokers.redis.topology import OWN_CONSUMERS, Names
from postroom.errors import BrokerUnavailable, TopologyMissing
from postroom.store.lane import lane_of

_MAX_LUA_ARGUMENTS = 7000
"""The most arguments that a Lua script can safely unpack into one command."""
_Waiting = dict[str, list[tuple[bytes, "asyncio.Future[bool]"]]]


class KnownGroups:
    """The groups of each topic, as last read from the server."""

    def __init__(self) -> None:
        self._groups: dict[str, set[bytes]] = {}

    def of(self, topic: str) -> Collection[bytes]:
        """Return the topic's last known groups."""
        return self._groups.get(topic, ())

    def replace(self, topic: str, groups: Collection[bytes]) -> None:
        """Replace the topic's known groups."""
        self._groups[topic] = set(groups)

    def forget(self, group: str, topics: Collection[str] | None) -> None:
        """Remove a dropped group from these topics, or from all."""
        for topic, groups in self._groups.items():
            if topics is None or topic in topics:
                groups.discard(group.encode("utf-8", "surrogateescape"))


class GroupMissing(Exception):
    """The stream or the group no longer exists."""


@dataclass(frozen=True, slots=True)
class Entry:
    """One stream entry that was delivered to this consumer."""

    topic: str
    id: bytes
    fields: Fields
    attempt: int = 1
    redelivered: bool = False
    """Whether it was delivered before."""
    order: tuple[int, int] = field(init=False, default=(0, 0))
    """The parsed id, as a sort key across all streams of a server."""

    def __post_init__(self) -> None:
        """Parse the id into a time in milliseconds and a sequence number."""
        at, _, number = self.id.partition(b"-")
        object.__setattr__(self, "order", (int(at), int(number or 0)))


class Consumer:
    """Runs commands as one consumer. Its calls can raise BrokerUnavailable or GroupMissing."""

    def __init__(
        self,
        client: Client,
        names: Names,
        known_groups: KnownGroups,
        layouts: Layouts,
        *,
        group: str,
        name: str,
        lease: float,
        delete: bool,
    ) -> None:
        """Act as consumer `name`; others claim entries that are idle for `lease` seconds."""
        self.group = names.group(group)
        self.source = names.source
        self._own_group = group
        self._dead = names.dead(group)
        self.name = name
        self._client = client
        self.partition = names.partition
        self.is_fenced = False
        """Whether it is the only reader, and claims nothing once another has replaced it."""
        self._names = names
        self._layouts = layouts
        self._known_groups = known_groups
        self._lease = int(lease * 1000)
        self._delete = "1" if delete and not self.source.stream else "0"

    async def check(self, topic: str) -> None:
        """Raise GroupMissing if the stream or the group is missing."""
        [reply] = await self._client.run(command("XPENDING", self._names.stream(topic), self.group))
        self.checked(reply)

    async def group_exists(self, topic: str) -> bool:
        """Return whether the topic's stream exists and has the group."""
        try:
            await self.check(topic)
        except GroupMissing:
            return False
        return True

    async def stream_exists(self, topic: str) -> bool:
        """Return whether the topic's stream exists."""
        [reply] = await self._client.run(command("XINFO", "GROUPS", self._names.stream(topic)))
        if isinstance(reply, ResponseError) and "no such key" in str(reply):
            return False
        self.checked(reply)
        return True

    async def check_layout(self, topics: Sequence[str]) -> None:
        """Raise TopologyMissing if one of the topics has been moved to other partitions."""
        for topic, layout in (await self._layouts.read(topics)).items():
            if layout.partitions != self._names.partitions:
                await self.check(topic)  # a server that lost its data has no layout either
                found, ours = layout.partitions, self._names.partitions
                raise TopologyMissing(f"{mismatch(f'the topic {topic!r}', found, ours)}; {MOVE}")

    async def create(self, topic: str, *, stream: bool = True, after: bytes = b"0") -> None:
        """Create the group, `after` an entry, if missing; with `stream`, the stream too."""
        made = command(
            *("XGROUP", "CREATE", self._names.stream(topic), self.group, after),
            *(["MKSTREAM"] if stream else []),
        )
        [reply] = await self._client.run(made)
        if not has_prefix(reply, ("BUSYGROUP",)):
            self.checked(reply)
        await self.gap(topic).start()

    def gap(self, topic: str) -> StreamGap:
        """Return the group's gap in the topic's stream."""
        return StreamGap(self._client, self._names, self._own_group, topic, self.name)

    async def refresh_groups(self, topic: str) -> None:
        """Record the topic's current groups, for `restore`."""
        [reply] = await self._client.run(command("XINFO", "GROUPS", self._names.stream(topic)))
        if isinstance(reply, ResponseError):
            return
        groups = [mapping.named(one)[b"name"] for one in reply]
        # If our group is missing, the server may have lost its data: keep the known groups.
        if self.group in map(decode_text, groups):
            self._known_groups.replace(topic, groups)

    async def restore(self, topic: str) -> None:
        """Recreate the group, and the topic's other known groups."""
        stream = self._names.stream(topic)
        reply = await self._client.script(
            scripts.RESTORE, [stream], self.group, *self._known_groups.of(topic)
        )
        self.checked(reply)

    async def register(self, topic: str) -> None:
        """Add the topic to the set that administrative commands read."""
        await self._client.run(command("SADD", self._names.topics, topic))

    async def fence(self) -> None:
        """Become the active consumer, whoever is now."""
        key = self._names.active(self.group)
        self.checked(await self._client.script(scripts.SWAP, [key], self.name))
        self.is_fenced = True
        await self.extend_fence()

    async def extend_fence(self) -> None:
        """Let the active consumer's key expire only after it has stopped."""
        await self._client.call("PEXPIRE", self._names.active(self.group), 2 * self._lease)

    async def read_fenced(
        self, topics: Sequence[str], count: int
    ) -> tuple[list[Entry], list[bytes]] | None:
        """Return new entries, or else the ids for `wait`; None if another consumer is active."""
        keys = [self._names.active(self.group), *map(self._names.stream, topics)]
        reply = await self._script(scripts.READ, keys, count)
        return None if reply is None else (self.arrived(topics, reply[0]), reply[1])

    async def forward(self, entry: Entry) -> bool:
        """Move an entry of partition 0 to its key's partition; return False if it stays.

        A relay that has not noticed the partitions yet writes here. Delivered from here, the entry
        could overtake earlier ones of its key.
        """
        key = mapping.own_key(entry.fields)
        if key is None or len(entry.fields) > _MAX_LUA_ARGUMENTS:
            return False
        names = self._names
        partition = lane_of(key, "") % (names.partitions or 1)
        if not partition:
            return False
        target = replace(names, partition=partition).stream(entry.topic)
        keys = [names.active(self.group), names.stream(entry.topic), target]
        fields = (*entry.fields, mapping.ONLY, self.group.encode())
        await self._script(scripts.FORWARD, keys, self._delete, entry.id, *fields)
        return True

    def wait(self, topics: Sequence[str], after: Sequence[bytes], block: int) -> bytes:
        """Return the command that waits for entries after these ids, without taking them."""
        streams = map(self._names.stream, topics)
        return command("XREAD", "COUNT", 1, "BLOCK", block, "STREAMS", *streams, *after)

    async def claim(
        self, topic: str, limit: int, *, takeover: bool, everything: bool = False
    ) -> tuple[list[Entry], float | None]:
        """Claim entries that are due, were requeued, or (with `takeover`) have a dead owner.

        With `everything`, all other consumers count as dead. Also returns the seconds until the
        next delay ends.
        """
        keys = [
            self._names.stream(topic),
            self._names.delayed(self.group, topic),
            self._dead,
        ]
        if self.is_fenced:
            keys.append(self._names.active(self.group))
        arguments = (0 if everything else self._lease, limit, topic, "1" if takeover else "0")
        while (reply := await self._script(scripts.CLAIM, keys, *arguments)) is None:
            pass
        found, due = reply
        entries = [
            Entry(topic, entry_id, fields, max(int(attempt), 1), redelivered=True)
            for entry_id, attempt, fields in found
        ]
        return entries, None if due < 0 else due / 1000

    async def heartbeat(self, topic: str, entries: Sequence[bytes]) -> set[bytes]:
        """Reset the idle time of these entries; return those that we no longer own."""
        stream = self._names.stream(topic)
        return set(await self._script(scripts.HEARTBEAT, [stream], *entries))

    async def ack(self, topic: str, entries: Sequence[bytes]) -> list[bool]:
        """Acknowledge the entries; return for each whether we owned it."""
        stream = self._names.stream(topic)
        answers = await self._script(scripts.ACK, [stream], self._delete, *entries)
        return [answer == 1 for answer in answers]

    async def delay(self, entry: Entry, attempt: int, milliseconds: int) -> bool:
        """Schedule the entry for a retry; return whether we owned it. Raises Trimmed."""
        keys = [
            self._names.stream(entry.topic),
            self._names.delayed(self.group, entry.topic),
        ]
        answer = await self._script(scripts.DELAY, keys, entry.id, attempt, milliseconds)
        if answer < 0:
            raise Trimmed
        return bool(answer)

    async def dead_letter(self, entry: Entry, reason: str, attempts: int) -> bool:
        """Move the entry to the group's dead letters; return whether we owned it."""
        stream, dead = self._names.stream(entry.topic), self._dead
        fields = mapping.dead_fields(
            entry.fields,
            topic=entry.topic,
            entry=entry.id,
            reason=reason,
            attempts=attempts,
            at=store_now(),
        )
        fields += mapping.source_fields(self.source, self.group)
        if len(fields) > _MAX_LUA_ARGUMENTS:
            await self._client.call("XADD", dead, "*", *fields)
            return (await self.ack(entry.topic, [entry.id]))[0]
        return bool(
            await self._script(scripts.DEAD_LETTER, [stream, dead], self._delete, entry.id, *fields)
        )

    async def requeue(self, topic: str) -> None:
        """Requeue all our pending entries, and delete our consumer name."""
        await self._script(scripts.REQUEUE, [self._names.stream(topic)])

    async def delete_idle_consumers(self, topic: str, idle: float) -> None:
        """Delete consumers that have no pending entries and were idle for `idle` seconds."""
        stream = self._names.stream(topic)
        prefix = OWN_CONSUMERS if self.source.stream else ""
        reply = await self._client.script(
            scripts.DELETE_IDLE_CONSUMERS, [stream], self.group, int(idle * 1000), prefix
        )
        self.checked(reply)

    def read(self, topics: Sequence[str], count: int, block: int) -> bytes:
        """Return the command that waits for new entries."""
        streams = [self._names.stream(topic) for topic in topics]
        return command(
            *("XREADGROUP", "GROUP", self.group, self.name, "COUNT", count, "BLOCK", block),
            "STREAMS",
            *streams,
            *(b">" for _ in streams),
        )

    def arrived(self, topics: Sequence[str], reply: Reply) -> list[Entry]:
        """Return the entries in the reply to `read`, in id order."""
        by_stream = {self._names.stream(topic): topic for topic in topics}
        found = [
            Entry(by_stream[stream], entry_id, fields or ())
            for stream, entries in self.checked(reply) or ()
            for entry_id, fields in entries
        ]
        found.sort(key=lambda entry: entry.order)
        return found

    def missing_error(self, topic: str) -> BrokerUnavailable:
        """Return the error for a missing group that the driver may not create."""
        stream = self._names.stream(topic).decode()
        return TopologyMissing(f"the stream {stream!r} has no group {self.group!r}; {APPLY}")

    async def _script(
        self, script: Script, keys: list[bytes], *arguments: str | bytes | int
    ) -> Reply:
        reply = await self._client.script(script, keys, self.group, self.name, *arguments)
        return self.checked(reply)

    def checked(self, reply: Reply) -> Reply:
        """Return the reply, or raise its error."""
        if has_prefix(reply, MISSING_GROUP) and not is_demoted(reply):
            raise GroupMissing
        if isinstance(reply, ResponseError):
            raise BrokerUnavailable(f"{self._client.place}: {describe(reply)}") from reply
        return reply


class Trimmed(Exception):
    """The entry was trimmed or deleted from the stream; only our copy remains."""


class AckBatcher:
    """Collects acknowledgements while the previous batch is in flight."""

    def __init__(self, consumer: Consumer) -> None:
        """Acknowledge on behalf of `consumer`."""
        self._consumer = consumer
        self._waiting: _Waiting = {}
        self._task: asyncio.Task[None] | None = None

    async def ack(self, topic: str, entry: bytes) -> bool:
        """Acknowledge an entry; return whether we owned it.

        Raises BrokerUnavailable or GroupMissing.
        """
        answer: asyncio.Future[bool] = asyncio.get_running_loop().create_future()
        self._waiting.setdefault(topic, []).append((entry, answer))
        if self._task is None or self._task.done():
            self._task = asyncio.ensure_future(self._flush())
        return await answer

    async def end(self, timeout: float) -> None:
        """Wait up to `timeout` seconds for the pending acknowledgements."""
        if self._task is not None and not self._task.done():
            await asyncio.wait((self._task,), timeout=timeout)

    async def _flush(self) -> None:
        while self._waiting:
            waiting, self._waiting = self._waiting, {}
            for topic, pairs in waiting.items():
                await self._flush_topic(topic, pairs)

    async def _flush_topic(
        self, topic: str, pairs: list[tuple[bytes, asyncio.Future[bool]]]
    ) -> None:
        try:
            answers = await self._consumer.ack(topic, [entry for entry, _ in pairs])
        except (BrokerUnavailable, GroupMissing) as error:
            for _, future in pairs:
                if not future.done():
                    future.set_exception(error)
            return
        for (_, future), answer in zip(pairs, answers, strict=True):
            if not future.done():
                future.set_result(answer)
