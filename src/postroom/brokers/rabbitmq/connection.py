"""Run one AMQP connection: handshake, heartbeats, channels and closing."""

import asyncio
from collections import deque
from collections.abc import Callable
from struct import error as StructError  # noqa: N812 - it is a class
from typing import NoReturn, cast

from pamqp import commands, exceptions
from pamqp import frame as codec
from pamqp.base import Frame
from pamqp.header import ProtocolHeader

from postroom._internal.credentials import REFUSED
from postroom._internal.tasks import discard_error
from postroom.brokers.rabbitmq import frames
from postroom.brokers.rabbitmq.channel import Channel, ChannelLost, Closed, Listener, closed_by
from postroom.brokers.rabbitmq.url import AmqpUrl
from postroom.brokers.tls import Tls
from postroom.errors import BrokerUnavailable

_SUCCESS = 200
_START = 0x0A000A
_NOT_AMQP = (StructError, IndexError, ValueError, RecursionError, exceptions.UnmarshalingException)
_ACCESS_REFUSED = 403


class Connection(asyncio.Protocol):
    """An AMQP connection. `open_connection` returns one that is ready for use."""

    def __init__(self, url: AmqpUrl, *, heartbeat: int) -> None:
        """Prepare to connect to `url`; `heartbeat` is in seconds."""
        self.blocked: str | None = None
        """The reason from `connection.blocked`, or None if the broker accepts messages."""
        self.frame_max = 0
        self.version = (0, 0)
        self.blocked_changed = asyncio.Event()
        """Wakes its waiters whenever `blocked` changes."""
        self.ended: Closed | None = None
        self.done = asyncio.Event()
        self.last_read_at = 0.0
        """The event loop time at which data was last received."""
        self._url = url
        self._heartbeat = heartbeat
        self._loop = asyncio.get_running_loop()
        self._transport: asyncio.Transport | None = None
        self._rest = b""
        self._control_channel = Channel(self, 0, None)
        self._channels: dict[int, Channel] = {0: self._control_channel}
        self._free: deque[int] = deque()
        self._highest = 0
        self._channel_max = 1
        self._start: asyncio.Future[tuple[str, str]] = self._loop.create_future()
        self._start.add_done_callback(discard_error)
        self._heartbeat_timer: asyncio.TimerHandle | None = None

    # Driver interface

    async def handshake(self, *, external: bool, name: str, min_version: tuple[int, int]) -> None:
        """Log in and negotiate the limits. Raises BrokerUnavailable."""
        self.write(ProtocolHeader(0, 9, 1).marshal())
        product, version = await self._start
        self.version = _version(version)
        # Other AMQP servers have their own version numbers.
        if product == "RabbitMQ" and (0, 0) < self.version < min_version:
            raise BrokerUnavailable(
                f"{self._url.place} runs RabbitMQ {version}, but Postroom needs "
                f"{min_version[0]}.{min_version[1]} or newer for this queue_type: "
                "upgrade the server"
            )
        response = "" if external else f"\0{self._url.username}\0{self._url.password}"
        tune = await self._control_channel.call(
            commands.Connection.StartOk(
                client_properties={
                    "product": "Postroom",
                    "connection_name": name,
                    "capabilities": {
                        "publisher_confirms": True,
                        "consumer_cancel_notify": True,
                        "basic.nack": True,
                        "connection.blocked": True,
                        "authentication_failure_close": True,
                    },
                },
                mechanism="EXTERNAL" if external else "PLAIN",
                response=response,
            ),
            commands.Connection.Tune,
        )
        self.frame_max = tune.frame_max or 131_072
        self._channel_max = tune.channel_max or 2047
        heartbeat = min(self._heartbeat, tune.heartbeat) if tune.heartbeat else self._heartbeat
        self.write(
            codec.marshal(
                commands.Connection.TuneOk(self._channel_max, self.frame_max, heartbeat), 0
            )
        )
        await self._control_channel.call(
            commands.Connection.Open(self._url.vhost), commands.Connection.OpenOk
        )
        self._send_heartbeat(heartbeat / 2)

    async def channel(self, listener: Listener | None = None) -> Channel:
        """Open a channel. Raises BrokerUnavailable."""
        if self.ended is not None:
            raise ChannelLost(self.ended)
        channel = Channel(self, self._number(), listener)
        self._channels[channel.number] = channel
        try:
            await channel.call(commands.Channel.Open(), commands.Channel.OpenOk)
        except asyncio.CancelledError:
            channel.listener = None
            channel.drop()
            raise
        return channel

    def forget(self, channel: Channel) -> None:
        """Free a closed channel's number for reuse."""
        if self._channels.pop(channel.number, None) is not None:
            self._free.append(channel.number)

    def write(self, data: bytes) -> None:
        """Send bytes."""
        transport = self._transport
        # uvloop raises on a transport whose loss it has not reported yet.
        if transport is not None and self.ended is None and not transport.is_closing():
            transport.write(data)

    async def close(self) -> None:
        """Close gracefully. The caller sets the timeout."""
        if self.ended is None:
            try:
                await self._control_channel.begin(commands.Connection.Close(_SUCCESS, "", 0, 0))
            except BrokerUnavailable:
                pass
            finally:
                self.abort("the connection was closed")

    def abort(self, reason: str, *, timed_out: bool = False) -> None:
        """Close immediately, without the closing handshake."""
        self._end(Closed(reason=reason, timed_out=timed_out))

    # Event loop callbacks

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Store the transport."""
        # uvloop's transports have the same methods, but do not inherit from asyncio.Transport.
        self._transport = cast("asyncio.Transport", transport)
        self.last_read_at = self._loop.time()

    def connection_lost(self, exc: Exception | None) -> None:
        """Close all channels and fail their pending calls."""
        self._end(Closed(reason=f"connection lost: {exc or 'closed by the broker'}"))

    def data_received(self, data: bytes) -> None:
        """Dispatch the complete frames and buffer the remainder."""
        self.last_read_at = self._loop.time()
        if self._rest:
            data = self._rest + data
        view, at, size = memoryview(data), 0, len(data)
        try:
            while size - at >= frames.OVERHEAD:
                kind, number, length = frames.FRAME.unpack_from(data, at)
                end = at + 7 + length
                if end >= size:
                    break
                if data[end] != frames.END[0]:
                    raise frames.Malformed("a frame without a frame-end byte")
                self._frame(kind, number, view[at + 7 : end], data, at)
                at = end + 1
        except _NOT_AMQP as error:
            self.abort(f"the broker sent invalid AMQP: {error}")
            return
        self._rest = data[at:]

    def _frame(self, kind: int, number: int, content: memoryview, data: bytes, at: int) -> None:
        channel = self._channels.get(number)
        if kind == frames.HEARTBEAT or channel is None:
            return
        if kind == frames.METHOD:
            index = frames.METHOD_ID.unpack_from(content)[0]
            if index == _START:
                if not self._start.done():
                    self._start.set_result(_product_and_version(content))
            elif number == 0:
                self._control(codec.unmarshal(data[at : at + 8 + len(content)])[2])
            else:
                channel.method(index, content, data[at : at + 8 + len(content)])
        elif kind == frames.HEADER:
            channel.header(content)
        elif kind == frames.BODY:
            channel.body(content)

    def _control(self, method: object) -> None:
        match method:
            case commands.Connection.Close():
                self.write(codec.marshal(commands.Connection.CloseOk(), 0))
                self._end(closed_by(method))
            case commands.Connection.Blocked():
                self._block(method.reason or "no reason given")
            case commands.Connection.Unblocked():
                self._block(None)
            case Frame():
                self._control_channel.answered(method)

    def _block(self, reason: str | None) -> None:
        self.blocked = reason
        self.blocked_changed.set()
        self.blocked_changed.clear()

    def _send_heartbeat(self, pause: float) -> None:
        if self.ended is not None or pause <= 0:
            return
        idle = self._loop.time() - self.last_read_at
        if idle > pause * 4:
            self.abort(
                f"connection lost: no heartbeat from the broker for {idle:.0f} s", timed_out=True
            )
            return
        self.write(frames.frame(frames.HEARTBEAT, 0, b""))
        self._heartbeat_timer = self._loop.call_later(pause, self._send_heartbeat, pause)

    def _number(self) -> int:
        if self._free:
            return self._free.popleft()
        if self._highest >= self._channel_max:
            raise BrokerUnavailable(f"all {self._channel_max} channels are in use")
        self._highest += 1
        return self._highest

    def _end(self, how: Closed) -> None:
        if self.ended is not None:
            return
        self.ended = how
        if self._heartbeat_timer is not None:
            self._heartbeat_timer.cancel()
        transport, self._transport = self._transport, None
        if transport is not None:
            # If the broker initiated the close, flush what is already written.
            transport.close() if how.code else transport.abort()
        if not self._start.done():
            self._start.set_exception(ChannelLost(how))
        for channel in list(self._channels.values()):
            channel.end(how)
        self.done.set()


async def open_connection(
    url: AmqpUrl,
    *,
    tls: Tls | None,
    heartbeat: int,
    external: bool,
    name: str,
    server_name: str | None = None,
    min_version: tuple[int, int] = (0, 0),
) -> Connection:
    """Connect and log in. The caller sets the timeout. Raises BrokerUnavailable."""
    loop = asyncio.get_running_loop()
    make: Callable[[], Connection] = lambda: Connection(url, heartbeat=heartbeat)  # noqa: E731
    try:
        context = tls.context() if tls is not None else None
        _, connection = await loop.create_connection(
            make, url.host, url.port, ssl=context, server_hostname=server_name
        )
    except (OSError, ValueError, RuntimeError) as error:  # the last from uvloop
        raise BrokerUnavailable(f"cannot connect to {url.place}: {error}") from error
    try:
        await connection.handshake(external=external, name=name, min_version=min_version)
    except ChannelLost as lost:
        _refused(url, lost)
    except BaseException:
        connection.abort("the handshake was aborted")
        raise
    return connection


def _refused(url: AmqpUrl, lost: ChannelLost) -> NoReturn:
    refused = REFUSED if lost.closed.code == _ACCESS_REFUSED else "refused the connection"
    raise BrokerUnavailable(f"{url.place} {refused}: {lost.reason}") from lost


def _product_and_version(start: memoryview) -> tuple[str, str]:
    """Read `connection.start` with our table parser; pamqp's refuses deep nesting."""
    size = frames.LONG.unpack_from(start, 6)[0]
    table = frames.read_table(bytes(start[10 : 10 + size]))
    product, version = (table.get(name, frames.VOID) for name in (b"product", b"version"))
    return frames.as_text(product), frames.as_text(version)


def _version(text: str) -> tuple[int, int]:
    try:
        major, minor, *_ = text.split(".")
        return int(major), int(minor)
    except ValueError:
        return 0, 0
