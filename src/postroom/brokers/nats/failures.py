"""Record a group's failed attempts and dead letters in JetStream."""

import json
from collections.abc import Awaitable, Callable, Iterator
from datetime import UTC, datetime

from postroom._clock import to_micros
from postroom.brokers.nats import mapping
from postroom.brokers.nats.headers import Lines, line, quoted
from postroom.brokers.nats.jetstream import Api
from postroom.brokers.nats.mapping import Place, Read, around, to_subject
from postroom.brokers.nats.topology import Names
from postroom.errors import BrokerUnavailable, RefusedForGood

_LONGEST_NAME = 1024
_SHORT = 100
"""Characters kept of a reason that does not fit."""

Reach = Callable[[], Awaitable[Api]]
"""Returns an API client; raises BrokerUnavailable."""


class Ledger:
    """The failed attempts and dead letters of one group.

    JetStream's delivery count also includes releases and consumer crashes, which are not failures.
    So failures are recorded in a stream, and looked up when a message is redelivered.
    """

    def __init__(self, names: Names, group: str, reach: Reach) -> None:
        """Keep the records of `group`."""
        self._names = names
        self._group = group
        self._reach = reach

    async def failed_sequences(self) -> set[int]:
        """Return the stream sequences that have failed attempts. Raises BrokerUnavailable."""
        api = await self._reach()
        info = await api.stream(self._names.tries, subjects=self._names.tried(self._group, None))
        subjects = (info or {}).get("state", {}).get("subjects") or ()
        tokens = (subject.rpartition(".")[2] for subject in subjects)
        return {int(token) for token in tokens if token.isdecimal()}

    async def failures(self, place: Place) -> int:
        """Return how many attempts at this message have failed. Raises BrokerUnavailable."""
        api = await self._reach()
        subject = self._names.tried(self._group, place.sequence)
        found = await api.message(self._names.tries, {"last_by_subj": subject})
        try:
            noted = json.loads(found.data) if found is not None else {}
            # A recreated stream reuses sequence numbers.
            same = noted.get("stamp") == place.stamp
            return max(int(noted["failed"]), 0) if same else 0
        except (ValueError, TypeError, KeyError, AttributeError):
            return 0

    async def failed(self, place: Place, message_id: str, failures: int, reason: str) -> None:
        """Record a failed attempt. Raises BrokerUnavailable."""
        note = {
            "stamp": place.stamp,
            "id": message_id,
            "failed": failures,
            "reason": reason,
        }
        subject = self._names.tried(self._group, place.sequence)
        data = json.dumps(note).encode()
        api = await self._reach()
        if len(data) > api.connection.max_payload // 2:
            data = json.dumps({"stamp": place.stamp, "failed": failures}).encode()
        packed = around(to_subject(subject), subject, b"", data, limit=api.connection.max_payload)
        await api.store(packed, self._names.tries)

    async def forget(self, place: Place) -> None:
        """Delete the record of failed attempts. Raises BrokerUnavailable."""
        api = await self._reach()
        await api.purge(self._names.tries, self._names.tried(self._group, place.sequence))

    async def bury(self, place: Place, read: Read, data: bytes, failures: int, reason: str) -> None:
        """Store a dead letter in the first form that fits. Raises BrokerUnavailable."""
        api = await self._reach()
        subject, limit = self._names.letters(self._group), api.connection.max_payload
        for lines, payload in self._letters(place, read, data, failures, reason):
            try:
                letter = around(to_subject(subject), subject, joined(lines), payload, limit=limit)
                await api.store(letter, self._names.dead)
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

    def _letters(
        self, place: Place, read: Read, payload: bytes, failures: int, reason: str
    ) -> Iterator[tuple[Lines, bytes]]:
        """Yield successively smaller forms of the dead letter, as headers and payload."""
        message, kept = read.message, read.kept()
        name = f"{self._names.consumer(self._group)}.{place.sequence}"
        extra = {
            # Lets the server deduplicate a resend after a lost PubAck.
            mapping.NATIVE_ID: f"{name}.{place.stamp}".encode(),
            mapping.TOPIC: quoted(message.topic),
            mapping.GROUP: quoted(self._group),
            mapping.SEQUENCE: b"%d" % place.sequence,
            mapping.REASON: quoted(reason),
            mapping.DIED_AT: b"%d" % to_micros(datetime.now(UTC)),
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


def joined(lines: Lines) -> bytes:
    """Encode header lines."""
    return b"".join(line(name, value) for name, value in lines)
