"""Lock across processes with exclusive queues, which RabbitMQ deletes with their connection."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress

from pamqp import commands

from postroom.brokers.rabbitmq.channel import ChannelLost
from postroom.brokers.rabbitmq.client import DIFFERENT, REFUSED
from postroom.brokers.rabbitmq.connection import Connection
from postroom.errors import BrokerUnavailable

_LOCKED = 405
_WAIT_SECONDS = 30.0
_FIRST_PAUSE, _LONGEST_PAUSE = 0.02, 0.5


class Locks:
    """The locks of one client."""

    def __init__(self) -> None:
        """Start without locks."""
        self._in_use: set[str] = set()
        """An exclusive queue does not exclude other tasks on the same connection."""

    @asynccontextmanager
    async def hold(self, connection: Connection, name: str) -> AsyncIterator[bool]:
        """Wait for a lock; yield False if its queue may not be created.

        Raises BrokerUnavailable if another holder keeps it for too long.
        """
        now = asyncio.get_running_loop().time
        deadline, pause = now() + _WAIT_SECONDS, _FIRST_PAUSE
        while now() < deadline:
            if name not in self._in_use:
                self._in_use.add(name)
                try:
                    async with _exclusive_queue(connection, name) as refusal:
                        if refusal != _LOCKED:
                            yield refusal is None
                            return
                finally:
                    self._in_use.discard(name)
            await asyncio.sleep(pause)
            pause = min(2 * pause, _LONGEST_PAUSE)
        raise BrokerUnavailable(
            f"another command has held the lock {name!r} for {_WAIT_SECONDS:g} s: "
            "try again when it has finished"
        )


@asynccontextmanager
async def _exclusive_queue(connection: Connection, name: str) -> AsyncIterator[int | None]:
    """Yield None while the queue is ours, or else the reply code of the refusal."""
    arguments = {"x-queue-type": "classic"}
    declare = commands.Queue.Declare(queue=name, exclusive=True, arguments={**arguments})
    channel = await connection.channel()
    try:
        refusal = None
        try:
            await channel.begin(declare)
        except ChannelLost as lost:
            refusal = lost.closed.code
            if refusal not in {_LOCKED, REFUSED, DIFFERENT}:  # the last for a limit on queues
                raise
        yield refusal
    finally:
        try:
            with suppress(ChannelLost):
                await channel.begin(commands.Queue.Delete(queue=name))
        finally:
            channel.drop()
