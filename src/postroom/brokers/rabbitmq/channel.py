"""Run one AMQP channel: match replies to calls, assemble messages and handle closing."""

import asyncio
import re
from collections import deque
from contextlib import suppress
from dataclasses import dataclass
from typing import Protocol

from pamqp import commands
from pamqp import frame as codec
from pamqp.base import Frame

from postroom._internal.tasks import discard_error
from postroom.brokers.mapping import decode_text
from postroom.brokers.rabbitmq import frames
from postroom.errors import BrokerUnavailable

_SUCCESS = 200
_NO_CODE = 0
_NOT_MESSAGE_CODES = frozenset({320, 403, 404})
"""Reply codes that no message causes: connection forced, access refused, not found."""
# Many errors share the reply code 406, so only the text identifies this one.
_TOO_LARGE = re.compile(r"406 .*message size \d+ is larger than (?:configured )?max size (\d+)")


class ChannelOwner(Protocol):
    """The connection interface that a channel uses."""

    def write(self, data: bytes) -> None:
        """Send bytes."""

    def forget(self, channel: Channel) -> None:
        """Free a closed channel's number for reuse."""

    def abort(self, reason: str) -> None:
        """Close the connection immediately."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Closed:
    """Why a channel or connection closed."""

    reason: str
    code: int = _NO_CODE
    """The broker's reply code, or 0 if it sent none."""
    method: int = 0
    """The class and method ids of the method that caused the close."""
    timed_out: bool = False
    """Whether the client closed it because the broker stopped responding."""

    @property
    def size_limit(self) -> int | None:
        """The server's `max_message_size`, if it closed the channel because of a larger message."""
        found = _TOO_LARGE.match(self.reason)
        return int(found[1]) if found else None

    @property
    def is_in_use(self) -> bool:
        """Whether exclusive consumers conflict; a missing permission has the same reply code."""
        return self.reason.endswith("in exclusive use")

    @property
    def is_topic_refused(self) -> bool:
        """Whether the user may write to the exchange, but not with this routing key."""
        return "access to topic" in self.reason

    @property
    def error_reply(self) -> str | None:
        """The broker's error text, if a published message caused the close."""
        if self.code in {_NO_CODE, *_NOT_MESSAGE_CODES}:
            return None
        # Frame errors (501 to 505) apply to the connection and name no method.
        return (
            self.reason if self.method == frames.PUBLISH or self.code in range(501, 506) else None
        )


class ChannelLost(BrokerUnavailable):
    """The channel or its connection has closed."""

    def __init__(self, closed: Closed) -> None:
        """Record why it closed."""
        super().__init__(closed.reason)
        self.closed = closed


@dataclass(slots=True, kw_only=True)  # not frozen, which would triple the cost of each one
class RawMessage:
    """A message received from the broker, with the fields of the method that carried it."""

    method: int
    tag: int = 0
    redelivered: bool = False
    code: int = 0
    """The reply code of `basic.return`."""
    text: str = ""
    exchange: bytes = b""
    routing_key: bytes
    header: bytes
    """The unparsed content header, which holds the properties."""
    body: bytes


class Listener(Protocol):
    """Receives the events of a channel."""

    def acknowledged(self, tag: int, *, multiple: bool, positive: bool) -> None:
        """Handle a publisher confirm."""

    def arrived(self, content: RawMessage) -> None:
        """Handle a delivery or a returned message."""

    def cancelled(self) -> None:
        """Handle the broker's cancellation of the consumer."""

    def channel_closed(self, how: Closed) -> None:
        """Handle the close of the channel."""


class Channel:
    """An AMQP channel. Replies arrive in order, so any number of calls may be in flight."""

    def __init__(self, connection: ChannelOwner, number: int, listener: Listener | None) -> None:
        """Use channel `number` of the connection."""
        self.connection = connection
        self.number = number
        self.ended: Closed | None = None
        self.listener = listener
        self._calls: deque[asyncio.Future[Frame]] = deque()
        self._closing: asyncio.Future[Frame] | None = None
        self._incoming: tuple[int, memoryview] | None = None
        self._header = b""
        self._missing = 0
        self._body: list[bytes] = []

    def begin(self, method: Frame) -> asyncio.Future[Frame]:
        """Send a method and return a future for its reply, which may fail with ChannelLost."""
        future: asyncio.Future[Frame] = asyncio.get_running_loop().create_future()
        future.add_done_callback(discard_error)
        if self.ended is not None:
            future.set_exception(ChannelLost(self.ended))
            return future
        self._calls.append(future)
        self.connection.write(codec.marshal(method, self.number))
        return future

    async def call[F: Frame](self, method: Frame, kind: type[F]) -> F:
        """Send a method and return its reply. A reply not of type `kind` aborts the connection."""
        answer = await self.begin(method)
        if not isinstance(answer, kind):
            self.connection.abort(f"the broker answered {answer.name} to {method.name}")
            raise BrokerUnavailable(f"unexpected reply from the broker: {answer.name}")
        return answer

    def write(self, data: bytes) -> None:
        """Send frames that get no reply. Raises ChannelLost."""
        if self.ended is not None:
            raise ChannelLost(self.ended)
        self.connection.write(data)

    async def close(self) -> None:
        """Close the channel and wait for `close-ok`. Never raises for network errors."""
        if (closing := self.drop()) is not None:
            with suppress(ChannelLost):
                await asyncio.shield(closing)

    def drop(self) -> asyncio.Future[Frame] | None:
        """Start closing; return a future for `close-ok`, or None if already closed."""
        if self.ended is not None:
            return None
        pending = tuple(self._calls)
        closing = self._closing = self.begin(commands.Channel.Close(_SUCCESS, "", 0, 0))
        # Reuse the number only after `close-ok`: replies to earlier calls may arrive until then.
        closing.add_done_callback(lambda _: self.connection.forget(self))
        how = Closed(reason="the channel was closed")
        for call in pending:
            if not call.done():
                call.set_exception(ChannelLost(how))
        self._notify(how)
        return closing

    def end(self, how: Closed) -> None:
        """Fail all pending calls and notify the listener."""
        calls, self._calls = self._calls, deque()
        for call in calls:
            if not call.done():
                call.set_exception(ChannelLost(how))
        self._notify(how)

    def _notify(self, how: Closed) -> None:
        if self.ended is None:
            self.ended = how
            if self.listener is not None:
                self.listener.channel_closed(how)

    def method(self, index: int, data: memoryview, whole: bytes) -> None:
        """Handle a method frame."""
        match index:
            case frames.ACK | frames.NACK:
                if self.listener is not None:
                    tag = frames.LONGLONG.unpack_from(data, 4)[0]
                    self.listener.acknowledged(
                        tag, multiple=bool(data[12] & 1), positive=index == frames.ACK
                    )
            case frames.DELIVER | frames.RETURN | frames.GET_OK:
                self._incoming = index, data
            case _:
                self._other(codec.unmarshal(whole)[2])

    def header(self, data: memoryview) -> None:
        """Handle a content header frame."""
        self._header = bytes(data)
        self._missing = frames.LONGLONG.unpack_from(data, 4)[0]
        self._body = []
        if not self._missing:
            self._complete()

    def body(self, data: memoryview) -> None:
        """Handle a content body frame."""
        self._body.append(bytes(data))
        self._missing -= len(data)
        if self._missing <= 0:
            self._complete()

    def _complete(self) -> None:
        incoming, self._incoming = self._incoming, None
        if incoming is None:
            raise frames.Malformed("a content frame without a method frame")
        content = _arrived(*incoming, header=self._header, body=b"".join(self._body))
        if content.method == frames.GET_OK:
            answer = GetOk(content)
            self.answered(answer)
        elif self.listener is not None:
            self.listener.arrived(content)

    def _other(self, method: object) -> None:
        match method:
            case commands.Channel.Close():
                self.connection.write(codec.marshal(commands.Channel.CloseOk(), self.number))
                if self._closing is not None:
                    self._calls = deque([self._closing])  # only our own close still gets a reply
                else:
                    self.connection.forget(self)
                    self.end(closed_by(method))
            case commands.Channel.CloseOk() if self._closing is not None:
                self._calls = deque([self._closing])  # a closing channel may skip `consume-ok`
                self.answered(method)
            case commands.Basic.Cancel():
                if self.listener is not None:
                    self.listener.cancelled()
            case Frame():
                self.answered(method)

    def answered(self, method: Frame) -> None:
        """Complete the oldest pending call with this reply."""
        if self._calls:
            call = self._calls.popleft()
            if not call.done():
                call.set_result(method)


class GetOk(Frame):
    """The reply to `basic.get`, with its message."""

    name = "Basic.GetOk"

    def __init__(self, content: RawMessage) -> None:
        """Keep the content."""
        self.content = content


def closed_by(method: commands.Channel.Close | commands.Connection.Close) -> Closed:
    """Return the reason given in the broker's `close` method."""
    code = method.reply_code or 0
    return Closed(
        reason=f"{code} {method.reply_text}",
        code=code,
        method=(method.class_id or 0) << 16 | (method.method_id or 0),
    )


def _arrived(index: int, data: memoryview, *, header: bytes, body: bytes) -> RawMessage:
    """Parse the method that precedes a message's header and body."""
    if index == frames.RETURN:
        code = int.from_bytes(data[4:6])
        text, at = _short(data, 6)
        exchange, at = _short(data, at)
        key, _ = _short(data, at)
        reply_text = decode_text(text)
        return RawMessage(
            method=index,
            code=code,
            text=reply_text,
            exchange=exchange,
            routing_key=key,
            header=header,
            body=body,
        )
    at = 4
    if index == frames.DELIVER:
        _, at = _short(data, at)
    tag = frames.LONGLONG.unpack_from(data, at)[0]
    redelivered = bool(data[at + 8] & 1)
    exchange, at = _short(data, at + 9)
    key, _ = _short(data, at)
    return RawMessage(
        method=index,
        tag=tag,
        redelivered=redelivered,
        exchange=exchange,
        routing_key=key,
        header=header,
        body=body,
    )


def _short(data: memoryview, at: int) -> tuple[bytes, int]:
    end = at + 1 + data[at]
    return bytes(data[at + 1 : end]), end
