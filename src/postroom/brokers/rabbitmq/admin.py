"""Report queue status, and list, replay and discard dead letters, using only AMQP.

AMQP can count and consume a queue, but not browse it. A reader takes the dead letters and puts them
back, so concurrent readers each see only a part.
"""

import logging
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager

from pamqp import commands

from postroom._tasks import to_its_end
from postroom.broker import ALL_TOPICS, DeadLetter, QueueStatus
from postroom.brokers.rabbitmq import mapping
from postroom.brokers.rabbitmq.channel import ChannelLost
from postroom.brokers.rabbitmq.client import PublishingClient, passive
from postroom.brokers.rabbitmq.connection import Connection
from postroom.brokers.rabbitmq.dead_letters import DeadLetterBrowser, FetchedLetter
from postroom.brokers.rabbitmq.subscription import OversizedError, PublishCopy
from postroom.brokers.rabbitmq.topology import LEVELS, Names
from postroom.errors import BrokerUnavailable

_log = logging.getLogger(__name__)


class Admin:
    """Administers the groups' queues and dead letters."""

    def __init__(
        self,
        names: Names,
        *,
        connect: Callable[[], Awaitable[Connection]],
        copy: PublishCopy,
        publishing: Callable[[], PublishingClient],
    ) -> None:
        """Read through `connect`, and replay with `copy(exchange, routing_key, message)`."""
        self._names = names
        self._connect = connect
        self._copy = copy
        self._publishing = publishing

    async def has_delayed(self) -> bool:
        """Return whether a message of any group is in the delay queues.

        Messages only move to lower levels, so checking from the top down misses none.
        """
        names = [self._names.delay(level) for level in reversed(range(LEVELS))]
        return any(queue.message_count for queue in await passive(await self._connect(), *names))

    async def status(self, group: str) -> QueueStatus | None:
        """Return the counts of a group's queues, or None if they do not exist."""
        connection = await self._connect()
        names = self._names.queue(group), self._names.dead(group)
        queues, dead = [await passive(connection, each) for each in names]
        if not queues and not dead:
            return None
        return QueueStatus(
            group=group,
            topic=ALL_TOPICS,
            ready=sum(each.message_count or 0 for each in queues),
            out=0,
            delayed=None,
            dead=sum(each.message_count or 0 for each in dead),
            oldest_at=None,
            consumers=sum(each.consumer_count or 0 for each in queues),
        )

    async def dead_letters(self, group: str, limit: int) -> list[DeadLetter]:
        """Return the dead letters of a group, the oldest first."""
        async with self._browse(group) as browser:
            return [held.letter for held in (await browser.read())[:limit]]

    async def replay(self, group: str, positions: Sequence[int] | None, limit: int) -> int:
        """Put dead letters at the end of their group's queue, oldest first."""
        done = 0
        async with self._browse(group) as browser:
            for held in await _select(browser, positions):
                if done >= limit:
                    break
                done += await to_its_end(self._replay(browser, held))
        return done

    async def _replay(self, browser: DeadLetterBrowser, held: FetchedLetter) -> bool:
        if held.properties is None or not held.readable:
            _warn_skipped(held.letter, "cannot be read")
            return False
        headers = mapping.extras(topic=held.letter.message.topic)
        copy = mapping.copy_of(held.properties, held.content.body, headers)
        try:
            await self._copy("", self._names.queue(held.letter.group), copy)
        except OversizedError as error:
            _warn_skipped(held.letter, f"is too large to replay: {error}")
            return False
        browser.remove(held)
        return True

    async def discard(self, group: str, positions: Sequence[int] | None, limit: int) -> int:
        """Delete dead letters, oldest first."""
        async with self._browse(group) as browser:
            return _remove(browser, (await _select(browser, positions))[: max(limit, 0)])

    async def drop(self, group: str, topics: Sequence[str] | None) -> int:
        """Delete the queues of a group, or the bindings and dead letters of these topics."""
        queue, dead = self._names.queue(group), self._names.dead(group)
        channel = await (await self._connect()).channel()
        try:
            if topics is not None:
                for topic in topics:
                    await channel.begin(
                        commands.Queue.Unbind(
                            queue=queue, exchange=self._names.exchange, routing_key=topic
                        )
                    )
                async with self._browse(group) as browser:
                    held = await browser.read()
                    return _remove(browser, [h for h in held if h.letter.message.topic in topics])
            calls = [channel.begin(commands.Queue.Delete(queue=each)) for each in (queue, dead)]
            answers = [await call for call in calls]
            return sum(
                answer.message_count or 0
                for answer in answers
                if isinstance(answer, commands.Queue.DeleteOk)
            )
        finally:
            await channel.close()

    @asynccontextmanager
    async def _browse(self, group: str) -> AsyncIterator[DeadLetterBrowser]:
        client = self._publishing()
        channel = await (await self._connect()).channel()
        browser = DeadLetterBrowser(channel, client, self._names, group)
        try:
            try:
                yield browser
            finally:
                await to_its_end(browser.restore())
        except ChannelLost as lost:
            raise BrokerUnavailable(lost.closed.reason) from lost
        finally:
            await channel.close()


async def _select(
    browser: DeadLetterBrowser, positions: Sequence[int] | None
) -> list[FetchedLetter]:
    """Return the letters at these positions, or all, oldest first."""
    if positions is None:
        return await browser.read()
    # A bulk replay asks for the head of the queue, chunk by chunk; the rest can stay unread.
    found = await browser.read(len(positions))
    wanted = set(positions)
    if {held.letter.position for held in found} != wanted:
        found = await browser.read()
    return [held for held in found if held.letter.position in wanted]


def _warn_skipped(letter: DeadLetter, cause: str) -> None:
    _log.warning(
        "message %r of %s was not replayed: dead letter %d %s",
        letter.message.id,
        letter.group,
        letter.position,
        cause,
    )


def _remove(browser: DeadLetterBrowser, letters: Sequence[FetchedLetter]) -> int:
    for held in letters:
        browser.remove(held)
    return len(letters)
