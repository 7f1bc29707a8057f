"""Report the groups' queue status, and list, replay and discard dead letters."""

from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from datetime import datetime
from typing import Any, NamedTuple

from postroom._internal.logs import get_logger
from postroom.broker import ALL_TOPICS, DeadLetter, QueueStatus
from postroom.brokers.client import selection, take
from postroom.brokers.nats import mapping
from postroom.brokers.nats.connection import NotPermitted
from postroom.brokers.nats.failures import encode_lines
from postroom.brokers.nats.gaps import current_gaps
from postroom.brokers.nats.headers import Lines, quoted
from postroom.brokers.nats.jetstream import JetStream, StoredMessage, any_covers
from postroom.brokers.nats.layout import Layout, partitions_of
from postroom.brokers.nats.mapping import ParsedMessage, is_subject
from postroom.brokers.nats.partition import Members
from postroom.brokers.nats.topology import Names, TopologyOptions, filters, set_filters
from postroom.brokers.partitions import partition_of, total
from postroom.errors import RefusedForGood, TopologyMissing
from postroom.store.gap_log import UncheckedGaps

_log = get_logger(__name__)

_ALL = 2**31


class _UnreplayableError(Exception):
    """One dead letter cannot be replayed; the others can."""


class StoredLetter(NamedTuple):
    """A dead letter as stored in its stream."""

    stored: StoredMessage
    read: ParsedMessage

    def dead_letter(self) -> DeadLetter:
        """Convert it to a `DeadLetter`."""
        reason = self.read.text(mapping.REASON) or "unknown"
        if (left_out := self.read.number(mapping.LEFT_OUT)) is not None:
            at = self.read.number(mapping.SEQUENCE)
            reason += f" (its payload of {left_out} bytes is in the stream at sequence {at})"
        return DeadLetter(
            group=self.read.text(mapping.GROUP) or "",
            position=self.stored.sequence,
            message=self.read.message,
            reason=reason,
            attempts=self.read.number(mapping.ATTEMPTS) or 0,
            died_at=self.read.moment(mapping.DIED_AT) or self.stored.at,
        )


class Admin:
    """Administers the groups and dead letters of one stream."""

    def __init__(self, names: Names, connect: Callable[[], Awaitable[JetStream]]) -> None:
        """Get API clients from `connect`, which raises BrokerUnavailable."""
        self._names = names
        self._connect = connect

    async def queues(self, unchecked: UncheckedGaps) -> list[QueueStatus]:
        """Return the queue status of each group, with all its topics counted together."""
        api = await self._connect()
        dead = await self._dead_counts(api)
        found: dict[str, list[QueueStatus]] = {}
        consumers: dict[str, list[Mapping[str, Any]]] = {}
        for info in filter(self._names.is_ours, await api.consumers(self._names.stream)):
            group = self._names.group(str(info["name"]))
            status = await self.status(
                api, group, info, dead.get(self._names.dead_subject(group), 0)
            )
            found.setdefault(group, []).append(status)
            consumers.setdefault(group, []).append(info)
        stream = await api.stream(self._names.stream)
        queues = []
        for group, statuses in found.items():
            parts = self._names.split(self._names.partitions_in(stream, group))
            gaps = await current_gaps(api, parts, group, consumers[group], unchecked)
            queue = replace(total(statuses), gaps=gaps)
            queues.append(await self._with_members(stream, queue))
        return queues

    async def status(
        self, api: JetStream, group: str, info: Mapping[str, Any], dead: int = 0
    ) -> QueueStatus:
        """Return the backlog of one consumer, from the server's description of it."""
        oldest_at = None
        with suppress(NotPermitted):
            oldest_at = await self._oldest(api, info)
        return QueueStatus(
            group=group,
            topic=ALL_TOPICS,
            ready=int(info["num_pending"]),
            out=int(info["num_ack_pending"]),
            delayed=0,  # what waits for a retry counts as out
            dead=dead,
            oldest_at=oldest_at,
            was_read=int(info["delivered"]["consumer_seq"]) > 0,
        )

    async def compare(self, group: str, topics: Sequence[str]) -> tuple[list[str], list[str]]:
        """Return the topics that an existing group lacks, and those that it does not need."""
        api = await self._connect()
        configs = await self._consumer_configs(api, group)
        received = self._names.topics_in(name for config in configs for name in filters(config))
        missing = [topic for topic in topics if configs and not any_covers(received, topic)]
        # Postroom writes no wildcard, so someone else has added a filter that has one.
        return missing, [topic for topic in received if topic not in topics and is_subject(topic)]

    async def remove_unused(self, group: str, topics: Sequence[str]) -> None:
        """Remove all other topics from a group's filters."""
        api = await self._connect()
        _, unused = await self.compare(group, topics)
        for config in await self._consumer_configs(api, group) if unused else ():
            await self._remove_filters(api, config, frozenset(unused))

    async def _consumer_configs(self, api: JetStream, group: str) -> list[dict[str, Any]]:
        names = self._names
        parts = names.split(await partitions_of(api, names, group))
        consumers = [await api.consumer(names.stream, part.consumer(group)) for part in parts]
        return [info["config"] for info in consumers if info and names.is_ours(info)]

    async def _with_members(
        self, stream: Mapping[str, Any] | None, queue: QueueStatus
    ) -> QueueStatus:
        partitions = self._names.partitions_in(stream, queue.group)
        members = Members(self._connect, self._names, queue.group, partitions or 1)
        if partitions is not None:
            return (await members.read()).describe(queue)
        with suppress(NotPermitted, TopologyMissing):
            # Processes that give up order have no lease, so an empty record proves nothing.
            return replace(queue, consumers=len((await members.read()).members()) or None)
        return queue

    async def _oldest(self, api: JetStream, info: Mapping[str, Any]) -> datetime | None:
        """Return when the consumer's oldest unacknowledged message was stored."""
        if not info["num_pending"] and not info["num_ack_pending"]:
            return None
        after = int(info["ack_floor"]["stream_seq"]) + 1
        firsts = [
            await api.message(info["stream_name"], {"seq": after, "next_by_subj": subject})
            for subject in filters(info["config"])
        ]
        return min((first.at for first in firsts if first is not None), default=None)

    async def dead_letters(self, group: str | None, limit: int) -> list[DeadLetter]:
        """Return dead letters, the oldest first."""
        found = self._iterate(await self._connect(), group)
        return [letter.dead_letter() for letter in await take(found, limit)]

    async def replay(self, group: str, positions: Sequence[int] | None, limit: int) -> int:
        """Republish dead letters to their group, skipping unreplayable ones; return how many."""
        api = await self._connect()
        parts = self._names.split(await partitions_of(api, self._names, group))
        wanted, done = selection(positions), 0
        async for letter in self._iterate(api, group):
            if done >= limit:
                break
            if not wanted(letter.stored.sequence):
                continue
            try:
                await self._republish(api, letter, [part.replay_subject(group) for part in parts])
            except _UnreplayableError as error:
                _log.warning(
                    "message %r of %s was not replayed: %s", letter.read.message.id, group, error
                )
            else:
                # Of two concurrent replays, only the one that deletes the letter counts it.
                done += await api.delete_message(self._names.dead, letter.stored.sequence)
        return done

    async def discard(
        self,
        group: str,
        positions: Sequence[int] | None,
        limit: int,
        topics: Sequence[str] | None = None,
    ) -> int:
        """Delete dead letters."""
        api, done = await self._connect(), 0
        wanted, of_topics = selection(positions), selection(topics)
        async for letter in self._iterate(api, group):
            if done >= limit:
                break
            if wanted(letter.stored.sequence) and of_topics(letter.read.message.topic):
                done += await api.delete_message(self._names.dead, letter.stored.sequence)
        return done

    async def drop(self, group: str, topics: Sequence[str] | None) -> int:
        """Delete a group, or only its filters and dead letters for these topics."""
        api = await self._connect()
        names, partitions = self._names, await partitions_of(api, self._names, group)
        waiting, dropped = 0, set(topics or ())
        for part in names.split(partitions):
            if (info := await api.consumer(names.stream, part.consumer(group))) is None:
                continue
            if topics is not None:
                await self._remove_filters(api, info["config"], frozenset(topics))
                continue
            waiting += int(info["num_pending"]) + int(info["num_ack_pending"])
            dropped.update(names.topics_in(filters(info["config"])))
            await api.delete_consumer(names.stream, info["name"])
        if topics is not None:
            return await self.discard(group, None, _ALL, topics)
        if partitions is not None:
            await Layout(api, names, TopologyOptions(), None).record(group, None, sorted(dropped))
        await api.purge(names.attempts, names.group_attempts(group))
        return waiting + await api.purge(names.dead, names.dead_subject(group))

    async def _remove_filters(
        self, api: JetStream, config: dict[str, Any], without: frozenset[str]
    ) -> None:
        topic_of = self._names.topic_of_lane
        left = [each for each in filters(config) if (topic_of(each) or each) not in without]
        await set_filters(api, self._names, config, left)

    async def _republish(
        self, api: JetStream, letter: StoredLetter, subjects: Sequence[str]
    ) -> None:
        read, payload = letter.read, letter.stored.data
        name = f"dead letter {letter.stored.sequence}"
        if read.number(mapping.LEFT_OUT) is not None:
            name += " has no payload of its own, and its original"
            original = await api.message(self._names.stream, {"seq": read.number(mapping.SEQUENCE)})
            # A recreated stream reuses sequence numbers.
            if original is None or original.at > letter.stored.at:
                raise _UnreplayableError(f"{name} is no longer in the stream: discard the letter")
            read = ParsedMessage(original.subject, original.headers, original.data)
            payload = original.data
        subject = subjects[partition_of(read.message, len(subjects))]
        # Lets the server deduplicate a repeated replay after a lost PubAck.
        native = f"{self._names.dead}.{letter.stored.sequence}.{letter.stored.at.timestamp()}"
        extra: Lines = [
            (mapping.NATIVE_ID, native.encode()),
            (mapping.TOPIC, quoted(read.message.topic)),
        ]
        lines = encode_lines([*read.kept(), *extra])
        try:
            await api.store(self._names.stream, subject, lines, payload)
        except RefusedForGood as error:
            raise _UnreplayableError(
                f"{name} is too large to replay: {error.reason}; raise the server's max_payload, "
                "or discard the letter"
            ) from error

    async def _iterate(self, api: JetStream, group: str | None) -> AsyncIterator[StoredLetter]:
        subject, at = self._names.dead_subject(group), 1
        while True:
            body = {"seq": at, "next_by_subj": subject}
            stored = await api.message(self._names.dead, body)
            if stored is None:
                return
            yield StoredLetter(stored, ParsedMessage(stored.subject, stored.headers, stored.data))
            at = stored.sequence + 1

    async def _dead_counts(self, api: JetStream) -> dict[str, int]:
        info = await api.stream(self._names.dead, subjects=self._names.dead_subject(None))
        if info is None:
            return {}
        return {
            str(name): int(count) for name, count in (info["state"].get("subjects") or {}).items()
        }
