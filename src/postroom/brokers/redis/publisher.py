"""Publish batches as transactions, so that no message overtakes a refused one of its key.

In a plain pipeline every command runs, so after one is refused (out of memory, a role change) the
next may succeed. With MULTI and EXEC, the server checks its own state once, before it runs any
command. The remaining errors belong to a stream (missing, or a key of the wrong type) and affect
all its messages alike. So within a transaction, each message key writes to only one stream.

The server's `proto-max-bulk-len` and `client-query-buffer-limit` also limit a message's size.
"""

import asyncio
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import NamedTuple

from redis.exceptions import ResponseError

from postroom.broker import APPLY, Destination
from postroom.brokers.client import check_positive, respond_by
from postroom.brokers.destinations import missing_destination
from postroom.brokers.mapping import invalid_unicode, too_large
from postroom.brokers.partitions import LAYOUT_MAX_AGE, MAX_PARTITIONS, partition_of
from postroom.brokers.redis import mapping, sending
from postroom.brokers.redis.client import Client, ConnectionBroken
from postroom.brokers.redis.layout import Layout, Layouts
from postroom.brokers.redis.protocol import (
    DISCARD,
    EXEC,
    MULTI,
    QUEUED,
    Reply,
    bulk,
    command,
    describe,
    is_message_error,
    is_out_of_memory,
)
from postroom.brokers.redis.topology import Names
from postroom.brokers.results import BatchResults
from postroom.diagnostics import Problem
from postroom.errors import (
    BrokerError,
    BrokerUnavailable,
    OutcomeUnknown,
    RefusedForGood,
    RefusedForNow,
)
from postroom.message import FIELDS, Message

_CONFIRMING = 0.9
"""The fraction of the remaining time that is allowed for replica and fsync confirmation."""
_MAX_CACHED_TOPICS = 10_000
_MAX_VALUE_BYTES = 512 * 1024 * 1024
"""Redis's default size limit for one value, in bytes."""
_PROBING = 1000
"""The timeout for replica and fsync confirmation in a probe, in milliseconds."""


@dataclass(frozen=True, slots=True, kw_only=True)
class PublishOptions:
    """The publishing options."""

    window: int
    """Maximum messages per transaction."""
    limit: int
    """Maximum payload size in bytes."""
    create: bool
    """Whether a publish creates a missing stream."""
    maxlen: int | None
    """The approximate length to which streams are trimmed."""
    replicas: int
    """How many replicas must have a message."""
    fsync: bool
    """Whether a message must be on disk."""
    partitions: int | None = None
    """The partitions of a topic that a publish creates; other topics keep their own."""
    accept_losses: bool = False
    """Whether to publish to a server that is set up to lose confirmed messages."""

    def check(self) -> None:
        """Raise ValueError for invalid options."""
        if not 1 <= self.limit <= _MAX_VALUE_BYTES:
            raise ValueError(f"max_message_bytes must be from 1 to {_MAX_VALUE_BYTES}")
        check_positive(max_in_flight=self.window, maxlen=self.maxlen)
        if self.replicas < 0:
            raise ValueError("replicas must be at least 0")

    @property
    def confirmed(self) -> bool:
        """Whether a publish needs replica or fsync confirmation beyond the primary's reply."""
        return self.fsync or self.replicas > 0

    def loss_risk(self, info: Mapping[str, str]) -> Problem | None:
        """Return how a server with this INFO would lose messages, unless that is accepted."""
        policy = info.get("maxmemory_policy", "")
        if self.accept_losses:
            return None
        if policy.startswith("allkeys-") and info.get("maxmemory") != "0":
            loss = f"maxmemory-policy is {policy}, so a full server silently evicts whole streams"
            setting = "maxmemory-policy noeviction"
        elif info.get("aof_enabled") == "0" and not self.replicas:
            loss = "it has no append-only file, so a crash loses confirmed messages"
            setting = "appendonly yes"
        else:
            return None
        fix = f"set `{setting}` on the server, or add accept_losses=true to the broker's URL"
        problem = f"nothing is published to this server: {loss}"
        return Problem(problem=problem, fix=fix, refuses=True)

    def confirm(self, milliseconds: int) -> bytes:
        """Return the WAIT or WAITAOF command that waits for the confirmation."""
        if self.fsync:
            return command("WAITAOF", 1, self.replicas, milliseconds)
        return command("WAIT", self.replicas, milliseconds)

    def missing(self, reply: Reply) -> str:
        """Describe the missing confirmation; return an empty string if there is none."""
        if isinstance(reply, ResponseError):
            return describe(reply)
        disk, replicas = reply if isinstance(reply, list) else (1, reply)
        if self.fsync and not disk:
            return "it is not on the primary's disk yet"
        if replicas < self.replicas:
            return f"{replicas} of {self.replicas} replicas have it"
        return ""


class Outgoing(NamedTuple):
    """A message encoded as a command, with its index in the batch."""

    position: int
    topic: str
    """The topic, or the name of a named stream."""
    key: str | None
    data: bytes
    partition: int = 0


class Publisher:
    """Publishes over one connection."""

    def __init__(self, client: Client, names: Names, options: PublishOptions) -> None:
        """Publish to the streams given by `names`, with the options in `options`."""
        self._client = client
        self._names = names
        self._publish_options = options
        self._heads: dict[tuple[str, int, int | None], tuple[int, bytes]] = {}
        self._layouts = Layouts(client, names, options.partitions)
        self._partitions: dict[str, int | None] = {}
        self._partitions_at = 0.0
        self._last_layouts: dict[str, Layout] = {}
        """The topics that had partitions when they were last read."""
        self._last = ""
        self._has_refused = False
        self._preparing = asyncio.Lock()
        """Lets concurrent publishes share a read of the layouts, and keeps them in order."""

    async def publish(
        self, messages: Sequence[Message], until: float, destination: Destination | None = None
    ) -> list[BrokerError | None]:
        """Send the messages and return one result for each; nothing is sent after `until`."""
        batch, layouts = Batch([message.key for message in messages]), {}
        batch.destination = destination
        began = asyncio.get_running_loop().time()
        try:
            async with respond_by(self._client.place, until), self._preparing:
                await self._client.ready(until)
                await self._refuse_losses()
                if destination is None:
                    topics = {message.topic for message in messages}
                    layouts = await self._read_layouts(topics, began)
        except BrokerUnavailable as error:
            batch.failure = error
        todo = self._encode_all(messages, batch, layouts)
        while todo:
            part, todo = batch.divide(todo, batch.window or self._publish_options.window)
            if not part:
                break
            if destination is None:
                self._last = part[-1].topic
            resend, current = await self._send(part, batch, until)
            todo = [*resend, *todo]
            if not current.items() <= layouts.items():
                layouts |= current
                self._partitions |= current
                todo = self._repartition(messages, part, todo, batch, layouts)
            todo.sort(key=lambda one: one.position)
        return batch.as_list(batch.failure)

    async def probe(self) -> None:
        """Raise BrokerUnavailable unless the server would accept a message now.

        Queues a message in a transaction and discards it, which runs the server's usual checks.
        """
        count, head = self._head(self._last, 0, None)
        # With this invalid id, nothing is written if the user may not run MULTI.
        head = head.removesuffix(bulk(b"*")) + bulk(b"0-0")
        entry = b"*%d\r\n%b" % (count + 2, head) + bulk(b"") * 2
        confirm = (
            self._publish_options.confirm(_PROBING) if self._publish_options.confirmed else b""
        )
        replies = await self._client.run(*(MULTI, entry, DISCARD), *((confirm,) if confirm else ()))
        if self._has_refused:  # a process that only consumes is never refused
            await self._refuse_losses()
        for reply in replies[:3]:
            # Permissions may cover only some streams, and perhaps not this one.
            if isinstance(reply, ResponseError) and not is_message_error(reply):
                self._client.checked(reply)
        if confirm and (missing := self._publish_options.missing(replies[3])):
            raise BrokerUnavailable(
                f"{self._client.place} cannot confirm as `replicas` and `fsync` require: {missing}"
            )

    async def _refuse_losses(self) -> None:
        risk = self._publish_options.loss_risk(self._client.info)
        self._has_refused = risk is not None
        if risk is not None:
            await self._client.drop()  # a new connection reads the settings again
            raise BrokerUnavailable(f"{self._client.place}: {risk.problem}; {risk.fix}")

    async def _read_layouts(self, topics: set[str], now: float) -> dict[str, int]:
        """Return the partitioned topics. Without the option, others are checked periodically."""
        options = self._publish_options
        if now - self._partitions_at > LAYOUT_MAX_AGE:
            self._partitions, self._partitions_at = {}, now
        if options.partitions is None:
            topics = {topic for topic in topics if self._partitions.get(topic, 1) is not None}
        found = await self._layouts.read(topics)
        for topic, layout in found.items():
            if options.create and options.partitions and not layout.partitions:
                with suppress(UnicodeEncodeError):  # `_encode` refuses such a topic
                    found[topic] = await self._layouts.adopt(topic, (), max_unread=0)
            if not found[topic].partitions and (last := self._last_layouts.get(topic)):
                found[topic] = await self._layout_after(last, topic)
            if found[topic].partitions:
                self._last_layouts[topic] = found[topic]
            else:
                self._last_layouts.pop(topic, None)
        self._partitions |= {topic: layout.partitions for topic, layout in found.items()}
        return {topic: count for topic, layout in found.items() if (count := layout.partitions)}

    async def _layout_after(self, last: Layout, topic: str) -> Layout:
        """Return the layout to use for a topic whose layout key has disappeared.

        Waiting for consumers to restore a lost one keeps the plain stream short enough to move.
        """
        if not self._publish_options.create and await self._layouts.is_lost(topic):
            return last
        return (await self._layouts.read([topic]))[topic]

    def _repartition(
        self,
        messages: Sequence[Message],
        written: list[Outgoing],
        todo: list[Outgoing],
        batch: Batch,
        layouts: Mapping[str, int],
    ) -> list[Outgoing]:
        """Return `todo` for new layouts, with the keyed messages that went to a wrong partition.

        Without a copy in the right one, the next messages of their keys could overtake them.
        """

        def encode(old: Outgoing) -> Outgoing:
            return self._encode(old.position, messages[old.position], layouts.get(old.topic))

        misplaced = [
            old
            for old in written
            if old.key is not None and batch.is_sent(old) and encode(old).data != old.data
        ]
        for old in misplaced:
            batch.unconfirm(old)
        return [encode(old) for old in (*misplaced, *todo)]

    def _encode_all(
        self, messages: Sequence[Message], batch: Batch, layouts: Mapping[str, int]
    ) -> list[Outgoing]:
        found = []
        for position, message in enumerate(messages):
            if batch.skip_if_stopped(position):
                continue
            try:
                partitions = layouts.get(message.topic)
                found.append(self._encode(position, message, partitions, batch.destination))
            except RefusedForGood as error:
                batch.refuse(position, error)
        return found

    def _encode(
        self,
        position: int,
        message: Message,
        partitions: int | None,
        destination: Destination | None = None,
    ) -> Outgoing:
        size = len(message.payload)
        if size > self._publish_options.limit:
            raise too_large(size, self._publish_options.limit)
        trimming: Sequence[bytes] = ()
        if FIELDS in message.headers:
            sending.check_fields(message)
            trimming = sending.trimming(message)
        max_bulk_bytes = self._client.max_bulk_bytes
        if destination is None:
            topic = message.topic
            count, fields = mapping.encode(message, max_bulk_bytes)
            partition = partition_of(message, partitions) if partitions else 0
            place = (topic, partition, partitions)
            before, head = self._heads.get(place) or self._head(*place)
            if trimming:
                before, head = self._xadd(self._stream(*place), trimming)
        else:
            topic = destination.name_for(message.type, message.topic)
            count, fields = sending.encode_named(message, destination.payload_field, max_bulk_bytes)
            partition = 0
            before, head = self._xadd(topic.encode(errors="backslashreplace"), trimming)
        data = b"*%d\r\n%b%b" % (before + count, head, fields)
        return Outgoing(position, topic, message.key, data, partition)

    def _head(self, topic: str, partition: int, partitions: int | None) -> tuple[int, bytes]:
        """Return and cache `_xadd` for one of Postroom's own streams."""
        maxlen = self._publish_options.maxlen
        trimming = () if maxlen is None else (b"MAXLEN", b"~", b"%d" % maxlen)
        if len(self._heads) >= _MAX_CACHED_TOPICS:
            self._heads.clear()
        head = self._xadd(self._stream(topic, partition, partitions), trimming)
        self._heads[topic, partition, partitions] = head
        return head

    def _stream(self, topic: str, partition: int, partitions: int | None) -> bytes:
        try:
            return self._names.split(partitions)[partition].stream(topic)
        except UnicodeEncodeError as error:
            raise invalid_unicode("its topic") from error

    def _xadd(self, stream: bytes, trimming: Sequence[bytes]) -> tuple[int, bytes]:
        """Return the XADD arguments before the fields: their number and their encoded bytes."""
        creation = () if self._publish_options.create else (b"NOMKSTREAM",)
        parts = (b"XADD", stream, *creation, *trimming, b"*")
        return len(parts), b"".join(map(bulk, parts))

    async def _send(
        self, part: list[Outgoing], batch: Batch, until: float
    ) -> tuple[list[Outgoing], dict[str, int]]:
        """Send one transaction and record its results.

        Returns the messages to send again, and the partitions that topics have after the write.
        """
        left = until - asyncio.get_running_loop().time()
        data, count = [MULTI, *(one.data for one in part), EXEC], len(part) + 2
        if self._publish_options.confirmed:
            data.append(self._publish_options.confirm(max(1, int(left * 1000 * _CONFIRMING))))
            count += 1
        keyed_topics = {entry.topic for entry in part if entry.key is not None}
        queries = {} if batch.destination else self._layouts.queries(keyed_topics)
        data += queries.values()
        try:
            replies = await self._client.exchange(b"".join(data), count + len(queries), until=until)
        except BrokerUnavailable as error:
            batch.failure = error
            return [], {}
        except ConnectionBroken as broken:
            return self._broken(part, broken, batch), {}
        current = {
            topic: partitions
            for topic, reply in zip(queries, replies[count:], strict=True)
            if isinstance(reply, bytes)
            and 1 <= (partitions := Layout(reply).partitions or 0) <= MAX_PARTITIONS
        }
        return self._record_results(part, replies[:count], batch), current

    def _broken(
        self, part: list[Outgoing], broken: ConnectionBroken, batch: Batch
    ) -> list[Outgoing]:
        replies = broken.replies
        done = len(part) + 2
        if len(replies) >= done:
            # The transaction ran; only the replica or fsync confirmation or a layout is missing.
            return self._record_results(
                part, [*replies[:done], ResponseError(broken.reason)], batch
            )
        if broken.refused:
            batch.failure = BrokerUnavailable(f"{self._client.place}: {broken.reason}")
            return []
        for one, reply in zip(part, replies[1:], strict=False):
            if isinstance(reply, ResponseError) and "Protocol error" in str(reply):
                # The server stopped reading here, so it never reached EXEC.
                batch.refuse(
                    one.position, RefusedForGood(f"the server refused it: {describe(reply)}")
                )
                return [other for other in part if other is not one]
        unknown = OutcomeUnknown(
            f"{self._client.place}: {broken.reason}", timed_out=broken.timed_out
        )
        batch.known |= {entry.position: unknown for entry in part}
        batch.failure = BrokerUnavailable(
            f"the connection ended before it was sent: {broken.reason}"
        )
        return []

    def _record_results(
        self, part: list[Outgoing], replies: list[Reply], batch: Batch
    ) -> list[Outgoing]:
        last = len(part) + 1
        queued, executed, confirms = replies[1:last], replies[last], replies[last + 1 :]
        if isinstance(executed, list):
            missing = self._publish_options.missing(confirms[0]) if confirms else ""
            for one, reply in zip(part, executed, strict=True):
                self._record_result(one, reply, batch, missing)
            if missing:
                batch.failure = BrokerUnavailable(
                    f"{self._client.place} did not confirm: {missing}"
                )
            return []
        if isinstance(replies[0], ResponseError):
            batch.failure = self._unavailable(replies[0])  # no transaction began
        elif len(part) > 1 and any(map(is_out_of_memory, (*queued, executed))):
            # Queued commands count as used memory, so a smaller transaction may fit.
            batch.window = max(queued.count(QUEUED) // 2, 1)
            return part
        return self._discarded(part, queued, executed, batch)

    def _record_result(self, one: Outgoing, reply: Reply, batch: Batch, missing: str) -> None:
        if isinstance(reply, bytes) and b"-" in reply:
            batch.sent(one, missing)
        elif reply is None and batch.destination:
            problem = f"there is no stream {one.topic!r}"
            fix = "add missing_stream=create to the broker's URL to create it as XADD does"
            batch.refuse(one.position, missing_destination(problem, fix))
        elif reply is None and one.partition:
            reason = f"partition {one.partition} of its topic has no stream; {APPLY}"
            batch.refuse(one.position, RefusedForNow(reason))
        elif reply is None:
            stream = self._names.stream(one.topic).decode()
            batch.refuse(
                one.position,
                RefusedForNow(
                    f"there is no stream {stream!r}: no group receives its topic; {APPLY}",
                    no_subscribers=True,
                ),
            )
        else:
            text = describe(reply) if isinstance(reply, ResponseError) else f"{reply!r}"
            batch.refuse(one.position, RefusedForNow(f"the server refused it: {text}"))

    def _discarded(
        self, part: list[Outgoing], queued: Iterable[Reply], executed: Reply, batch: Batch
    ) -> list[Outgoing]:
        """Record the results of a transaction that did not run; return the messages to resend."""
        resend: list[Outgoing] = []
        for one, reply in zip(part, queued, strict=True):
            if reply == QUEUED:
                resend.append(one)
            elif isinstance(reply, ResponseError) and is_message_error(reply):
                batch.refuse(
                    one.position, RefusedForNow(f"the server refused it: {describe(reply)}")
                )
            elif isinstance(reply, bytes):
                batch.sent(one, "")  # there was no transaction
            else:
                batch.failure = self._unavailable(reply)
                return []
        if len(resend) == len(part):
            batch.failure = self._unavailable(executed)
            return []
        return resend

    def _unavailable(self, reply: Reply) -> BrokerUnavailable:
        text = describe(reply) if isinstance(reply, ResponseError) else f"it answered {reply!r}"
        return BrokerUnavailable(f"{self._client.place}: {text}")


class Batch(BatchResults):
    """The results of one publish call, and its division into transactions."""

    destination: Destination | None = None
    """Set if the messages go to named streams."""
    failure: BrokerError | None = None
    """What ended the call; the result of each message that has no other."""
    window: int | None = None
    """The most messages per transaction, once a larger one did not fit into the server's memory."""

    def divide(
        self, todo: Iterable[Outgoing], window: int
    ) -> tuple[list[Outgoing], list[Outgoing]]:
        """Return the messages for one transaction, and the rest; both empty after a failure."""
        part: list[Outgoing] = []
        rest: list[Outgoing] = []
        topics: dict[str, str] = {}
        waiting: set[str] = set()
        if self.failure is not None:
            return [], []
        for one in todo:
            if self.skip_if_stopped(one.position):
                continue
            full = len(part) >= window
            if one.key is not None:
                first = topics.setdefault(one.key, one.topic)
                if full or one.key in waiting or first != one.topic:
                    waiting.add(one.key)
                    rest.append(one)
                    continue
            (rest if full else part).append(one)
        return part, rest

    def sent(self, one: Outgoing, missing: str) -> None:
        """Record a stored message; `missing` describes any missing confirmation."""
        self.known[one.position] = (
            OutcomeUnknown(f"it is stored, but {missing}", timed_out=True) if missing else None
        )

    def is_sent(self, entry: Outgoing) -> bool:
        """Return whether a message is recorded as stored and confirmed."""
        return entry.position in self.known and self.known[entry.position] is None

    def unconfirm(self, entry: Outgoing) -> None:
        """Record that a stored message counts as sent only once it has been sent again."""
        self.known[entry.position] = OutcomeUnknown("its topic's partitions changed meanwhile")

    def refuse(self, position: int, error: BrokerError) -> None:
        """Record a refused message; only the first refusal of a key counts as an attempt."""
        if not self.skip_if_stopped(position):
            self.record(position, error)
