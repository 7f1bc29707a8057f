"""Combine a channel's acknowledgements, because each one costs a quorum queue a log write."""

import asyncio

from postroom.brokers.rabbitmq import frames
from postroom.brokers.rabbitmq.channel import Channel

_MAX_DELAY = 0.02
"""Seconds that an acknowledgement may wait for others."""
_OPEN_PER_PENDING = 3
"""Send once a quarter of the deliveries are acknowledged, so that the broker refills the window."""
_SINGLE, _MULTIPLE = b"\0", b"\1"


class AckBuffer:
    """Delays acknowledgements briefly while many other deliveries are open.

    One that is lost in a crash only causes a duplicate, like any other lost acknowledgement.
    """

    def __init__(self, channel: Channel) -> None:
        """Acknowledge on this channel, whose deliveries must all be passed to `received`."""
        self._channel = channel
        self._open: dict[int, None] = {}
        """The tags without a result, in ascending order."""
        self._pending: list[int] = []
        self._timer: asyncio.TimerHandle | None = None

    def received(self, tag: int) -> None:
        """Record a delivery."""
        self._open[tag] = None

    def ack(self, tag: int) -> None:
        """Acknowledge a delivery, now or soon."""
        del self._open[tag]
        self._pending.append(tag)
        if len(self._pending) * _OPEN_PER_PENDING >= len(self._open):
            self.flush()
        elif self._timer is None:
            self._timer = asyncio.get_running_loop().call_later(_MAX_DELAY, self.flush)

    def reject(self, tag: int) -> None:
        """Have RabbitMQ dead-letter a delivery."""
        del self._open[tag]
        self._channel.write(frames.tagged_method(frames.REJECT, self._channel.number, tag, _SINGLE))
        self.flush()

    def flush(self) -> None:
        """Send the pending acknowledgements in one write."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        tags, self._pending = self._pending, []
        if not tags or self._channel.ended is not None:
            return
        # `multiple` covers all lower tags, so it must stay below the oldest open delivery.
        oldest = next(iter(self._open), None)
        below = [tag for tag in tags if oldest is None or tag < oldest]
        acks = [(max(below), _MULTIPLE)] if below else []
        acks += [(tag, _SINGLE) for tag in tags if oldest is not None and tag > oldest]
        number = self._channel.number
        self._channel.write(
            b"".join(frames.tagged_method(frames.ACK, number, *ack) for ack in acks)
        )
