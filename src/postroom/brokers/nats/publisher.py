"""Publish batches with PubAcks, per-key order and one deadline per call."""

import asyncio
import json
import re
from collections import deque
from collections.abc import Awaitable, Callable, Sequence

from postroom._internal.printable import printable
from postroom.brokers.nats.connection import NO_RESPONDERS, Closed, Connection
from postroom.brokers.nats.mapping import EncodedMessage
from postroom.brokers.nats.transport import RawMessage
from postroom.brokers.results import BatchResults
from postroom.errors import (
    BrokerError,
    BrokerUnavailable,
    NotAttempted,
    OutcomeUnknown,
    RefusedForGood,
    RefusedForNow,
)

_END = -1
_BEGIN_UNTIL = 0.8
"""The fraction of a call's time after which a key's next message is no longer written.

A slow server then causes NotAttempted instead of OutcomeUnknown.
"""

Outgoing = tuple[EncodedMessage | BrokerError, str | None]
"""An encoded message or its refusal, and its key."""
OnDuplicate = Callable[[int, int], Awaitable[EncodedMessage | BrokerError | None]]
"""Takes a dropped message's position and the stream sequence of the message that has its id.

Returns its result, or a message to write instead.
"""
_DUPLICATE = re.compile(rb'"duplicate":\s*true')
_WRONG_STREAM = 10060
_WRONG_LAST_SEQUENCE = frozenset({10071, 10164})
_ZERO = ord("0")
_PERMANENT = {
    10054: "it is larger than the stream allows (max_msg_size)",
    10097: "its headers are larger than JetStream allows",
}
_UNAVAILABLE = frozenset({10008, 10023, 10028, 10039, 10047, 10076})
"""JetStream is unavailable, disabled, or out of resources or storage: no message causes these."""


class Unrouted(RefusedForNow):
    """A publish got *no responders*: no stream has the subject, or the stream has no leader."""

    def __init__(self, subject: str) -> None:
        """Keep the subject, so that the cause can be found by querying the stream."""
        super().__init__(f"no stream stores messages of topic {subject!r} (no responders)")
        self.subject = subject


class Conflict(RefusedForNow):
    """A conditional publish was refused, because its subject has a newer message."""


class PubAckParser:
    """Parses the replies to messages published to one stream."""

    def __init__(self, stream: str) -> None:
        """Accept only PubAcks from `stream`."""
        self._stream = stream
        self._positive = b'{"stream":"%b","seq":' % stream.encode()
        self._digit = len(self._positive)

    def read(self, arrived: RawMessage, subject: str) -> BrokerError | None:
        """Return None if the stream stored the message, else the error."""
        data = arrived.data
        # Fast path for the usual form of a PubAck; anything else is parsed as JSON.
        if (
            data.startswith(self._positive)
            and len(data) > self._digit
            and data[self._digit] > _ZERO
        ):
            return None
        if arrived.status == NO_RESPONDERS:
            return Unrouted(subject)
        try:
            reply = json.loads(data)
        except ValueError:
            reply = None
        if not isinstance(reply, dict):
            return OutcomeUnknown("the reply is not a JetStream PubAck")
        error = reply.get("error")
        if isinstance(error, dict):
            return self._refusal(error)
        sequence = reply.get("seq")
        if reply.get("stream") == self._stream and isinstance(sequence, int) and sequence > 0:
            return None
        return OutcomeUnknown(f"another stream answered: {printable(str(reply.get('stream')))}")

    def _refusal(self, error: dict[str, object]) -> BrokerError:
        code, number = error.get("code"), error.get("err_code")
        text = printable(f"{error.get('description')} ({code}, {number})")
        if number in _PERMANENT and isinstance(number, int):
            return RefusedForGood(f"{_PERMANENT[number]}: {text}")
        if number in _UNAVAILABLE:
            return BrokerUnavailable(f"JetStream is not accepting messages: {text}")
        if number in _WRONG_LAST_SEQUENCE:
            return Conflict(f"the stream refused it: {text}")
        if number == _WRONG_STREAM:
            return RefusedForNow(
                f"its topic belongs to a stream other than {self._stream!r}: {text}"
            )
        return RefusedForNow(f"the stream refused it: {text}")


class _Call:
    """The messages of one call, and the result of each.

    A key's next message is written only after the previous one is confirmed, because a full stream
    may refuse one message and accept the next a moment later.
    """

    def __init__(
        self,
        first: int,
        outgoing: Sequence[Outgoing],
        done: asyncio.Future[None],
        latest: float,
        on_duplicate: OnDuplicate,
        *,
        parsers: Sequence[PubAckParser],
    ) -> None:
        self.parsers = parsers
        self.on_duplicate = on_duplicate
        self.checks: dict[int, asyncio.Task[None]] = {}
        """The checks of duplicates, by position."""
        self.first = first
        self.done = done
        self.latest = latest
        self.messages: list[EncodedMessage | None] = []
        self.results = BatchResults([key for _, key in outgoing])
        self.in_flight: set[int] = set()
        self.todo: deque[int] = deque()
        self._after = [_END] * len(outgoing)
        last: dict[str, int] = {}
        for position, (message, key) in enumerate(outgoing):
            if isinstance(message, BrokerError):
                self.messages.append(None)
                if isinstance(message, RefusedForGood) or not self.results.skip_if_stopped(
                    position
                ):
                    self.results.record(position, message)
                continue
            self.messages.append(message)
            if self.results.stopped and self.results.skip_if_stopped(position):
                continue
            if key is not None and key in last:
                self._after[last[key]] = position
            else:
                self.todo.append(position)
            if key is not None:
                last[key] = position
        self._finish()

    def answered(self, position: int, result: BrokerError | None, *, late: bool) -> None:
        """Record a result, and queue the key's next message unless this one failed or is `late`."""
        self.in_flight.discard(position)
        self.results.record(position, result)
        after = self._after[position]
        if result is None and after != _END and not late:
            self.todo.append(after)
        else:
            while after != _END:
                if not self.results.skip_if_stopped(after):
                    self.results.known[after] = _too_late()
                after = self._after[after]
        self._finish()

    def all(self, unanswered: BrokerError, unsent: BrokerError) -> list[BrokerError | None]:
        """End the call, and return one result for each message."""
        for position in self.todo:
            self.answered(position, unsent, late=True)
        for position in list(self.in_flight):
            self.answered(position, unanswered, late=True)
        return self.results.as_list(unanswered)

    def _finish(self) -> None:
        if len(self.results.known) == len(self.messages) and not self.done.done():
            self.done.set_result(None)


class Publisher:
    """Publishes over one connection, and allows concurrent `publish` calls."""

    def __init__(self, connection: Connection, parser: PubAckParser, *, window: int) -> None:
        """Allow at most `window` unconfirmed messages."""
        self.connection = connection
        self._parser = parser
        self._window = window
        self._calls: list[_Call] = []
        self._numbered = 0
        self._in_flight = 0
        self._write_scheduled = False
        self._loop = asyncio.get_running_loop()
        connection.listener = self

    async def publish(
        self,
        outgoing: Sequence[Outgoing],
        *,
        until: float,
        on_duplicate: OnDuplicate,
        parsers: Sequence[PubAckParser] = (),
    ) -> list[BrokerError | None]:
        """Write the messages and wait for their PubAcks until the event loop time `until`.

        Returns one result per message. Server errors are returned, never raised. `parsers` has one
        for each message, unless they go to Postroom's own stream.
        """
        began = self._loop.time()
        latest = began + (until - began) * _BEGIN_UNTIL
        parsers = parsers or [self._parser] * len(outgoing)
        done = self._loop.create_future()
        call = _Call(self._numbered, outgoing, done, latest, on_duplicate, parsers=parsers)
        self._numbered += len(outgoing)
        self._calls.append(call)
        timed_out = False
        try:
            self._write()
            async with asyncio.timeout_at(until):
                await call.done
        except TimeoutError:
            timed_out = True
            # On an unresponsive connection, resends would only queue up.
            if self.connection.last_read_at <= began:
                self.connection.abort("the server did not answer in time", timed_out=True)
        finally:
            self._calls.remove(call)
            for check in call.checks.values():
                check.cancel()
            self._in_flight -= len(call.in_flight)
            if call.in_flight:
                self._schedule_write()
        return call.all(self._unanswered(timed_out=timed_out), self._unsent(timed_out=timed_out))

    # Connection callbacks

    def answered(self, number: int, arrived: RawMessage) -> None:
        """Record a message's result, and write the messages that waited for it."""
        for call in self._calls:
            position = number - call.first
            if 0 <= position < len(call.messages) and position in call.in_flight:
                message = call.messages[position]
                subject = message.subject if message is not None else ""
                result = call.parsers[position].read(arrived, subject)
                if (
                    result is None
                    and _DUPLICATE.search(arrived.data)
                    and position not in call.checks
                ):
                    previous = next(reversed(call.checks.values()), None)
                    call.checks[position] = self._loop.create_task(
                        self._check(call, position, json.loads(arrived.data)["seq"], previous)
                    )
                else:
                    self._record(call, position, result)
                return

    def denied(self, subject: str) -> None:
        """Refuse the oldest in-flight message of a subject that lacks publish permission.

        The server sends one error per message, in publish order.
        """
        for call in self._calls:
            for position in sorted(call.in_flight):
                message = call.messages[position]
                if message is not None and message.subject.lower() == subject:
                    refusal = f"no permission to publish to {message.subject!r}"
                    self._record(call, position, RefusedForNow(refusal))
                    return

    def ended(self) -> None:
        """Wake all pending calls."""
        for call in self._calls:
            if not call.done.done():
                call.done.set_result(None)

    async def _check(
        self, call: _Call, position: int, sequence: int, previous: asyncio.Task[None] | None
    ) -> None:
        """Resolve a duplicate. It stays in flight meanwhile, so the rest of its key waits."""
        # One at a time: each check reads a whole message, and replacements must keep their order.
        if previous is not None:
            await previous
        result = await call.on_duplicate(position, sequence)
        if position in call.in_flight:
            self._record(call, position, result)

    def _record(
        self, call: _Call, position: int, result: EncodedMessage | BrokerError | None
    ) -> None:
        self._in_flight -= 1
        if isinstance(result, EncodedMessage):
            call.in_flight.remove(position)
            call.messages[position] = result
            call.todo.append(position)
        else:
            call.answered(position, result, late=self._loop.time() > call.latest)
        self._schedule_write()

    def _schedule_write(self) -> None:
        """Schedule a single write for all replies that arrived together."""
        if not self._write_scheduled:
            self._write_scheduled = True
            self._loop.call_soon(self._write)

    def _write(self) -> None:
        self._write_scheduled = False
        if self.connection.ended is not None:
            return self.ended()
        parts = []
        for call in self._calls:
            while call.todo and self._in_flight < self._window:
                position = call.todo.popleft()
                message = call.messages[position]
                if message is None:
                    continue
                call.in_flight.add(position)
                self._in_flight += 1
                number = b"%d" % (call.first + position)
                parts.append(message.sent(self.connection.inbox + number))
        if parts:
            self.connection.write(b"".join(parts))
        return None

    def _unanswered(self, *, timed_out: bool) -> OutcomeUnknown:
        if timed_out:
            return OutcomeUnknown("JetStream did not confirm it in time", timed_out=True)
        how = self.connection.ended or Closed(reason="the publish was interrupted")
        return OutcomeUnknown(how.reason, error_reply=how.error_reply, timed_out=how.timed_out)

    def _unsent(self, *, timed_out: bool) -> BrokerUnavailable:
        if not timed_out and self.connection.ended is not None:
            return BrokerUnavailable(self.connection.ended.reason)
        return BrokerUnavailable("JetStream confirms too slowly: max_in_flight is reached")


def _too_late() -> NotAttempted:
    return NotAttempted("too little time was left after the previous message of its key")
