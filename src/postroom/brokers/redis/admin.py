"""Inspect the queues, manage dead letters and drop groups."""

from collections.abc import AsyncIterator, Collection, Sequence
from dataclasses import replace
from datetime import datetime, timedelta
from typing import Any

from redis.exceptions import ResponseError

from postroom._internal.clock import nearest_moment
from postroom._internal.logs import get_logger
from postroom.broker import ALL_TOPICS, DeadLetter, Gap, QueueStatus, Sample
from postroom.brokers.client import selection, take
from postroom.brokers.mapping import decode_text
from postroom.brokers.partitions import partition_of, total
from postroom.brokers.redis import mapping, scripts
from postroom.brokers.redis.client import Client
from postroom.brokers.redis.consumer import Entry
from postroom.brokers.redis.gaps import StreamGap
from postroom.brokers.redis.handover import count_readers, stranded_entries
from postroom.brokers.redis.layout import Layouts
from postroom.brokers.redis.mapping import Fields
from postroom.brokers.redis.partition import Members
from postroom.brokers.redis.protocol import command
from postroom.brokers.redis.topology import DELAYED, REQUEUED, Names
from postroom.errors import InvalidOperation
from postroom.store.gap_log import UncheckedGaps

_log = get_logger(__name__)

_PAGE = 200
_SEQUENCES = 2**20
"""A dead letter's position is its time in milliseconds times this, plus its sequence number."""
_MAX_LUA_ARGUMENTS = 7000


class Admin:
    """Runs administrative commands. Every method can raise BrokerUnavailable."""

    def __init__(self, client: Client, names: Names, layouts: Layouts, lease: float) -> None:
        """Operate on the keys given by `names`; a consumer is dead after `lease` idle seconds."""
        self._lease = lease
        self._client = client
        self._names = names
        self._layouts = layouts
        self.unchecked_gaps: UncheckedGaps = {}
        """The checks that `queues` and `foreign_queues` had to skip."""

    async def topics(self) -> list[str]:
        """Return the topics for which groups were created."""
        found = await self._client.call("SMEMBERS", self._names.topics)
        return sorted(map(decode_text, found))

    async def groups(self) -> dict[str, list[str]]:
        """Return the existing groups, with their topics."""
        found: dict[str, list[str]] = {}
        for topic in await self.topics():
            for one in await self._groups_of(self._names, topic):
                found.setdefault(decode_text(one[b"name"]), []).append(topic)
        return found

    async def queues(self) -> list[QueueStatus]:
        """Return each group's backlog per topic, and its dead letter count."""
        found = []
        groups: set[str] = set()
        for topic, layout in (await self._layouts.read(await self.topics())).items():
            parts: dict[str, list[QueueStatus]] = {}
            for names in self._names.split(layout.partitions):
                for one in await self._groups_of(names, topic):
                    group = decode_text(one[b"name"])
                    status = await self._status(names, topic, group, one)
                    gaps = await self._gaps(names, group, topic)
                    parts.setdefault(group, []).append(replace(status, gaps=gaps))
            groups.update(parts)
            found += [await self._total(each, layout.partitions) for each in parts.values()]
        dead_counts = {
            group: await self._client.call("XLEN", self._names.dead(group)) for group in groups
        }
        found += [_dead_status(group, dead) for group, dead in dead_counts.items() if dead]
        return sorted(found, key=lambda status: (status.group, status.topic))

    async def foreign_queues(self, names: Names, group: str) -> list[QueueStatus]:
        """Return the backlog of a group that reads a named stream; empty if it does not exist."""
        stream = names.source.stream or ""
        for info in await self._groups_of(names, stream):
            if decode_text(info[b"name"]) == names.group(group):
                status = await self._status(names, stream, names.group(group), info)
                status = replace(status, gaps=await self._gaps(names, group, stream))
                dead = await self._client.call("XLEN", names.dead(group))
                status = await self._with_standbys(names, replace(status, group=group))
                if stranded := await stranded_entries(self._client, names, group, self._lease):
                    status = replace(status, stranded=f"{stranded.problem} ({stranded.fix})")
                return [replace(status, topic=ALL_TOPICS, dead=dead)]
        return []

    async def sample(self, streams: Sequence[tuple[Names, str]], limit: int) -> list[Sample]:
        """Return the newest entries of these partitions and topics, the oldest of them first."""
        entries: list[tuple[Entry, Names]] = []
        for names, topic in streams:
            key = names.stream(topic)
            rows = await self._client.call("XREVRANGE", key, "+", "-", "COUNT", limit)
            entries += [(Entry(topic, entry_id, fields), names) for entry_id, fields in rows or ()]
            entries.sort(key=lambda pair: pair[0].order)
            del entries[:-limit]  # there may be many streams of large entries
        return [
            Sample(
                message=mapping.message_of(entry.topic, entry.fields, names.source),
                native_id=mapping.native_id(entry.topic, entry.id, names.partition),
                is_partitioned=bool(names.partition),
            )
            for entry, names in entries
        ]

    async def dead_letters(self, group: str, limit: int) -> list[DeadLetter]:
        """Return the dead letters of a group, the oldest first."""
        return [_letter(group, *entry) for entry in await take(self._read_dead(group), limit)]

    async def replay(self, group: str, positions: Collection[int] | None, limit: int) -> int:
        """Deliver dead letters again, to this group only; return how many."""
        done, wanted = 0, selection(positions)
        trimmed = 0
        async for entry, fields in self._read_dead(group):
            if done >= limit:
                break
            letter = mapping.named(fields)
            topic = letter.get(mapping.TOPIC)
            if topic is None or not wanted(_position(entry)):
                continue
            if source_group := letter.get(mapping.SOURCE_GROUP):
                keys = [self._names.dead(group), topic]
                reply = await self._client.script(
                    scripts.REDELIVER, keys, entry, source_group, letter[mapping.ENTRY]
                )
                done += self._client.checked(reply) > 0
                trimmed += reply < 0
                continue
            replayed = mapping.replayed_fields(fields, group)
            if mapping.PAYLOAD not in replayed[::2] and not replayed[2:]:
                continue  # the original entry was trimmed, so there is no message to replay
            stream = await self._stream_of(decode_text(topic), fields)
            done += await self._republish(self._names.dead(group), stream, entry, replayed)
        if trimmed:
            reason = f"{trimmed} of the dead letters stay dead: their stream has been trimmed"
            if not done:
                raise InvalidOperation(reason, fix="have them sent again, and discard the letters")
            _log.warning("%s", reason)
        return done

    async def discard(
        self,
        group: str,
        positions: Collection[int] | None,
        limit: int,
        topics: Collection[str] | None = None,
    ) -> int:
        """Delete dead letters permanently; return how many."""
        done, dead = 0, self._names.dead(group)
        wanted, of_topics = selection(positions), selection(topics)
        async for entry, fields in self._read_dead(group):
            if done >= limit:
                break
            topic = mapping.named(fields).get(mapping.TOPIC, b"")
            if wanted(_position(entry)) and of_topics(decode_text(topic)):
                done += await self._client.call("XDEL", dead, entry)
        return done

    async def drop(self, group: str, topics: Sequence[str] | None) -> int:
        """Remove a group from all or these topics; return the number of dropped messages."""
        done = 0
        for topic in (await self.groups()).get(group, []):
            if topics is not None and topic not in topics:
                continue
            partitions = (await self._layouts.read([topic]))[topic].partitions
            # Partition 0 goes last, because groups are listed from it and a drop may be repeated.
            for names in reversed(self._names.split(partitions)):
                for one in await self._groups_of(names, topic):
                    if decode_text(one[b"name"]) == group:
                        status = await self._status(names, topic, group, one)
                        done += status.ready + status.out + (status.delayed or 0)
                        await self._client.call("XGROUP", "DESTROY", names.stream(topic), group)
                await self._client.call("DEL", names.delayed(group, topic), names.gap(group, topic))
                if topics is None:
                    await self._client.call(
                        "DEL", names.active(group), names.members(group, partitions or 1)
                    )
        limit = await self._client.call("XLEN", self._names.dead(group))
        return done + await self.discard(group, None, limit, topics)

    async def trim(self, age: timedelta) -> None:
        """Delete the older entries before the first that a group has not read or acknowledged."""
        seconds, _ = await self._client.call("TIME")
        cutoff = b"%d-0" % max((int(seconds) - age.total_seconds()) * 1000, 0)
        for topic, layout in (await self._layouts.read(await self.topics())).items():
            for names in self._names.split(layout.partitions):
                stream, kept = names.stream(topic), [cutoff]
                groups = await self._groups_of(names, topic)
                for group in groups:
                    # Afterwards, so that an entry that is read meanwhile is in one of the two.
                    count, first, *_ = await self._client.call("XPENDING", stream, group[b"name"])
                    kept += [group[b"last-delivered-id"], *([first] if count else [])]
                if groups:
                    first_kept = min(kept, key=lambda entry: [*map(int, entry.split(b"-"))])
                    await self._client.call("XTRIM", stream, "MINID", first_kept)

    async def is_untrimmed(self, stream: bytes) -> bool:
        """Return whether the stream exists, and is not known to have lost an entry."""
        [reply] = await self._client.run(command("XINFO", "STREAM", stream))
        if isinstance(reply, ResponseError):
            return False
        info = mapping.named(self._client.checked(reply))
        return int(info.get(b"entries-added", 0)) <= int(info[b"length"])

    async def _gaps(self, names: Names, group: str, topic: str) -> tuple[Gap, ...]:
        stream = StreamGap(self._client, names, group, topic)
        gap = await stream.read()
        if stream.why_unchecked:
            self.unchecked_gaps[group, topic] = stream.why_unchecked
        return () if gap is None else (gap,)

    async def _stream_of(self, topic: str, fields: Fields) -> bytes:
        partitions = (await self._layouts.read([topic]))[topic].partitions
        number = partition_of(mapping.message_of(topic, fields), partitions) if partitions else 0
        return self._names.split(partitions)[number].stream(topic)

    async def _total(self, parts: Sequence[QueueStatus], partitions: int | None) -> QueueStatus:
        if partitions is None:
            return await self._with_standbys(self._names, parts[0])
        members = Members(self._client, self._names.members(parts[0].group, partitions))
        return (await members.read()).describe(total(parts))

    async def _with_standbys(self, names: Names, queue: QueueStatus) -> QueueStatus:
        record = await Members(self._client, names.members(queue.group, 1)).read()
        return replace(queue, consumers=len(record.members()) or queue.consumers)

    async def _republish(
        self, dead: bytes, stream: bytes, entry: bytes, fields: list[bytes]
    ) -> int:
        if len(fields) > _MAX_LUA_ARGUMENTS:
            await self._client.call("XADD", stream, "*", *fields)
            return int(await self._client.call("XDEL", dead, entry))
        answer = await self._client.script(scripts.REPLAY, [dead, stream], entry, *fields)
        return int(self._client.checked(answer))

    async def _groups_of(self, names: Names, topic: str) -> list[dict[bytes, Any]]:
        [reply] = await self._client.run(command("XINFO", "GROUPS", names.stream(topic)))
        if isinstance(reply, ResponseError) and "no such key" in str(reply):
            return []
        return [mapping.named(one) for one in self._client.checked(reply)]

    async def _status(
        self, names: Names, topic: str, group: str, one: dict[bytes, Any]
    ) -> QueueStatus:
        stream, delayed = names.stream(topic), names.delayed(group, topic)
        last = one[b"last-delivered-id"]
        replies = await self._client.run(
            command("XINFO", "CONSUMERS", stream, group),
            command("ZCARD", delayed),
            command("XRANGE", stream, b"(" + last, "+", "COUNT", 1),
            command("XPENDING", stream, group),
            command("XLEN", stream),
        )
        consumers, waiting, unread, pending, length = map(self._client.checked, replies)
        holders = {row[b"name"]: row[b"pending"] for row in map(mapping.named, consumers)}
        requeued = int(holders.pop(REQUEUED, 0))
        later = int(holders.pop(DELAYED, 0))
        # A promoted replica of Redis 7.0 reports a lag for entries that the old primary delivered.
        unread_count = one.get(b"lag") if unread else 0
        if unread_count is None:  # Redis cannot report the lag after entries were deleted
            unread_count = length
        firsts = [entry[0] for entry in unread[:1]] + ([pending[1]] if pending[0] else [])
        return QueueStatus(
            group=group,
            topic=topic,
            # The lag includes entries that were trimmed unread.
            ready=min(int(unread_count), length) + requeued + max(later - waiting, 0),
            out=sum(map(int, holders.values())),
            delayed=min(waiting, later),
            dead=0,
            oldest_at=min(map(_moment, firsts), default=None),
            was_read=last != b"0-0",
            consumers=count_readers(map(mapping.named, consumers), names, self._lease),
        )

    async def _read_dead(self, group: str) -> AsyncIterator[tuple[bytes, Fields]]:
        dead, after = self._names.dead(group), b"-"
        while True:
            page = await self._client.call("XRANGE", dead, after, "+", "COUNT", _PAGE)
            for entry, fields in page:
                yield entry, fields
            if len(page) < _PAGE:
                return
            after = b"(" + page[-1][0]


def _position(entry: bytes) -> int:
    at, _, number = entry.partition(b"-")
    return int(at) * _SEQUENCES + int(number) % _SEQUENCES


def _moment(entry: bytes) -> datetime:
    return nearest_moment(int(entry.partition(b"-")[0]) * 1000)


def _dead_status(group: str, dead: int) -> QueueStatus:
    return QueueStatus(
        group=group, topic=ALL_TOPICS, ready=0, out=0, delayed=0, dead=dead, oldest_at=None
    )


def _letter(group: str, entry: bytes, fields: Fields) -> DeadLetter:
    found = mapping.named(fields)
    topic = decode_text(found.get(mapping.TOPIC, b""))
    return DeadLetter(
        group=group,
        position=_position(entry),
        message=mapping.message_of(topic, fields, mapping.source_of(found)),
        reason=decode_text(found.get(mapping.REASON, b"unknown")),
        attempts=mapping.number(found.get(mapping.ATTEMPTS)) or 0,
        died_at=mapping.moment(found.get(mapping.DIED_AT)) or _moment(entry),
    )
