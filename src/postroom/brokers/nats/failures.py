"""Record a group's failed attempts and dead letters in JetStream.

Each failing message has one record, `postroom-tries.GROUP.SEQUENCE`, which is deleted when the
message is done. So a crash just before the final acknowledgement can redeliver the message as
attempt 1. While storage is full, a retry counts no attempt, and a message that must become a dead
letter stays unacknowledged until its letter can be stored.

If a letter is too large, its reason is cut to 100 characters. If it is still too large, it only
refers to the original, and replaying it needs room in `max_payload` for three more headers. Letters
keep the bytes of every header except those that the server reserves.
"""

import json
from collections.abc import Awaitable, Callable, Iterator

from postroom._internal.clock import to_micros
from postroom._internal.store_clock import store_now
from postroom.brokers.nats import mapping
from postroom.brokers.nats.headers import Lines, line, quoted
from postroom.brokers.nats.jetstream import JetStream
from postroom.brokers.nats.mapping import Metadata, ParsedMessage
from postroom.brokers.nats.topology import Names
from postroom.errors import BrokerUnavailable, RefusedForGood

_LONGEST_NAME = 1024
_SHORT = 100
"""Characters kept of a reason that does not fit."""

ApiFactory = Callable[[], Awaitable[JetStream]]
"""Returns an API client; raises BrokerUnavailable."""


class FailureStore:
    """The failed attempts and dead letters of one group.

    JetStream's delivery count also includes releases and consumer crashes, which are not failures.
    So failures are recorded in a stream, and looked up when a message is redelivered.
    A group that reads a named stream keeps both in its database instead.
    """

    def __init__(self, names: Names, group: str, connect: ApiFactory) -> None:
        """Keep the records of `group`."""
        self._names = names
        self._group = group
        self._connect = connect

    async def failed_sequences(self) -> set[int]:
        """Return the stream sequences that have failed attempts. Raises BrokerUnavailable."""
        if self._names.source.stream:
            return set()
        api = await self._connect()
        info = await api.stream(
            self._names.attempts, subjects=self._names.attempts_subject(self._group, None)
        )
        subjects = (info or {}).get("state", {}).get("subjects") or ()
        tokens = (subject.rpartition(".")[2] for subject in subjects)
        return {int(token) for token in tokens if token.isdecimal()}

    async def failures(self, metadata: Metadata) -> int:
        """Return how many attempts at this message have failed. Raises BrokerUnavailable."""
        if self._names.source.stream:
            return 0
        api = await self._connect()
        subject = self._names.attempts_subject(self._group, metadata.sequence)
        found = await api.message(self._names.attempts, {"last_by_subj": subject})
        try:
            record = json.loads(found.data) if found is not None else {}
            # A recreated stream reuses sequence numbers.
            same = record.get("stamp") == metadata.timestamp
            return max(int(record["failed"]), 0) if same else 0
        except ValueError, TypeError, KeyError, AttributeError:
            return 0

    async def record_failure(
        self, metadata: Metadata, message_id: str, failures: int, reason: str
    ) -> None:
        """Record a failed attempt. Raises BrokerUnavailable."""
        if self._names.source.stream:
            return
        record = {
            "stamp": metadata.timestamp,
            "id": message_id,
            "failed": failures,
            "reason": reason,
        }
        subject = self._names.attempts_subject(self._group, metadata.sequence)
        data = json.dumps(record).encode()
        api = await self._connect()
        if len(data) > api.connection.max_payload // 2:
            data = json.dumps({"stamp": metadata.timestamp, "failed": failures}).encode()
        await api.store(self._names.attempts, subject, b"", data)

    async def clear(self, metadata: Metadata) -> None:
        """Delete the record of failed attempts. Raises BrokerUnavailable."""
        api = await self._connect()
        await api.purge(
            self._names.attempts, self._names.attempts_subject(self._group, metadata.sequence)
        )

    async def dead_letter(
        self, metadata: Metadata, read: ParsedMessage, data: bytes, failures: int, reason: str
    ) -> None:
        """Store a dead letter in the first form that fits. Raises BrokerUnavailable."""
        if self._names.source.stream:
            raise BrokerUnavailable(
                f"message {metadata.sequence} stays in the stream {metadata.stream!r}, for which "
                f"NATS keeps no dead letters: {reason}"
            )
        api = await self._connect()
        subject = self._names.dead_subject(self._group)
        for lines, payload in self._candidates(metadata, read, data, failures, reason):
            try:
                await api.store(self._names.dead, subject, encode_lines(lines), payload)
            except RefusedForGood:
                continue
            except BrokerUnavailable as error:
                if not isinstance(error.__cause__, RefusedForGood):
                    raise
            else:
                return
        raise BrokerUnavailable(
            f"no dead letter fits into the stream {self._names.dead!r}: raise the server's "
            "max_payload or the stream's max_msg_size"
        )

    def _candidates(
        self, metadata: Metadata, read: ParsedMessage, payload: bytes, failures: int, reason: str
    ) -> Iterator[tuple[Lines, bytes]]:
        """Yield successively smaller forms of the dead letter, as headers and payload."""
        message, kept = read.message, read.kept()
        name = f"{self._names.consumer(self._group)}.{metadata.sequence}"
        extra = {
            # Lets the server deduplicate a resend after a lost PubAck.
            mapping.NATIVE_ID: f"{name}.{metadata.timestamp}".encode(),
            mapping.TOPIC: quoted(message.topic),
            mapping.GROUP: quoted(self._group),
            mapping.SEQUENCE: b"%d" % metadata.sequence,
            mapping.REASON: quoted(reason),
            mapping.DIED_AT: b"%d" % to_micros(store_now()),
            mapping.ATTEMPTS: b"%d" % failures,
        }
        yield [*kept, *extra.items()], payload
        extra[mapping.REASON] = quoted(reason[:_SHORT])
        yield [*kept, *extra.items()], payload
        # No room for our headers: refer to the original, which stays in the stream.
        extra[mapping.ID] = quoted(message.id[:_LONGEST_NAME])
        extra[mapping.TOPIC] = quoted(message.topic[:_LONGEST_NAME])
        extra[mapping.LEFT_OUT] = b"%d" % len(payload)
        yield list(extra.items()), b""


def encode_lines(lines: Lines) -> bytes:
    """Encode header lines."""
    return b"".join(line(name, value) for name, value in lines)
