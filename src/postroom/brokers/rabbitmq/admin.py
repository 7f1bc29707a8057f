"""Report queue status, and list, replay and discard dead letters, using only AMQP.

AMQP can count and consume a queue, but not browse it. A reader takes the dead letters and puts them
back, so readers take turns: concurrent ones would each see only a part.
"""

from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager

from pamqp import commands

from postroom._internal.logs import get_logger
from postroom._internal.tasks import to_its_end
from postroom.broker import ALL_TOPICS, DeadLetter, QueueStatus
from postroom.brokers.partitions import partition_of
from postroom.brokers.rabbitmq import mapping
from postroom.brokers.rabbitmq.channel import ChannelLost
from postroom.brokers.rabbitmq.client import PublishingClient, call_all, exists, passive
from postroom.brokers.rabbitmq.connection import Connection
from postroom.brokers.rabbitmq.dead_letters import DeadLetterBrowser, FetchedLetter
from postroom.brokers.rabbitmq.layouts import Layouts
from postroom.brokers.rabbitmq.locks import Locks
from postroom.brokers.rabbitmq.subscription import OversizedError, PublishCopy
from postroom.brokers.rabbitmq.topology import LEVELS, Names, unbinding
from postroom.errors import BrokerUnavailable

_log = get_logger(__name__)


class Admin:
    """Administers the groups' queues and dead letters."""

    def __init__(
        self,
        names: Names,
        layouts: Layouts,
        *,
        connect: Callable[[], Awaitable[Connection]],
        copy: PublishCopy,
        publishing: Callable[[], PublishingClient],
    ) -> None:
        """Read through `connect`, and replay with `copy(exchange, routing_key, message)`."""
        self._names = names
        self._layouts = layouts
        self._connect = connect
        self._copy = copy
        self._publishing = publishing
        self._locks = Locks()
        self.order_risks: dict[str, str] = {}
        """A warning for each group whose last replay had no lock."""

    async def has_delayed(self) -> bool:
        """Return whether a message of any group is in the delay queues.

        Messages only move to lower levels, so checking from the top down misses none.
        """
        names = [self._names.delay(level) for level in reversed(range(LEVELS))]
        return any(queue.message_count for queue in await passive(await self._connect(), *names))

    async def status(self, group: str) -> QueueStatus | None:
        """Return the counts of a group's queues, or None if they do not exist."""
        connection = await self._connect()
        names = self._names
        dead = []
        # Newer servers refuse the lookup to a user who may only read a foreign queue.
        if names.has_retry_queues(group) or await exists(connection, "queue", names.dead(group)):
            dead = await passive(connection, names.dead(group))
        members = await passive(connection, names.member_count(group))
        if dead and not members:
            names = await self._layouts.current(group) or names
            members = await passive(connection, names.member_count(group))
        queues = members
        if names.partitions is not None:
            queues = await passive(connection, *names.partition_queues(group))
        dead_count = sum(each.message_count or 0 for each in dead)
        # An empty dead-letter queue must not hide that the group's own queue was deleted.
        if not queues and not (dead_count or (dead and members)):
            return None
        return QueueStatus(
            group=group,
            topic=ALL_TOPICS,
            ready=sum(each.message_count or 0 for each in queues),
            out=0,
            delayed=None,
            dead=dead_count,
            oldest_at=None,
            # A partition's channel can outlast that of its member.
            consumers=max((each.consumer_count or 0 for each in (*members, *queues)), default=0),
            ready_by_partition=[each.message_count or 0 for each in queues],
        )

    async def dead_letters(self, group: str, limit: int) -> list[DeadLetter]:
        """Return the dead letters of a group, the oldest first."""
        if not self._names.has_retry_queues(group):
            status = await self.status(group)
            if status is None or not status.dead:
                return []  # without declaring a lock
        async with self._browse(group) as browser:
            return [held.letter for held in (await browser.read())[:limit]]

    async def replay(self, group: str, positions: Sequence[int] | None, limit: int) -> int:
        """Put dead letters at the end of their group's queue or their partition, oldest first."""
        done = 0
        names = await self._layouts.current(group) or self._names
        async with self._browse(group) as browser:
            if browser.locked:
                self.order_risks.pop(group, None)
            elif group not in self.order_risks:
                self.order_risks[group] = (
                    "replaying without a lock, so a concurrent `dead` command could reorder "
                    "messages: grant this user the configure permission on "
                    + names.dead_lock(group)
                )
                _log.warning("%s", self.order_risks[group])
            for held in await _select(browser, positions):
                if done >= limit:
                    break
                done += await to_its_end(self._replay(browser, held, names))
        return done

    async def _replay(self, browser: DeadLetterBrowser, held: FetchedLetter, names: Names) -> bool:
        if held.properties is None or not held.readable:
            _warn_skipped(held.letter, "cannot be read")
            return False
        headers = mapping.extras(topic=held.letter.message.topic)
        partition = partition_of(held.letter.message, names.partitions or 1)
        reason = ""
        for copy in mapping.copies_of(held.properties, held.content.body, headers):
            try:
                await self._copy("", names.queue(held.letter.group, partition), copy)
            except OversizedError as error:
                reason = str(error)
            else:
                browser.remove(held)
                return True
        _warn_skipped(held.letter, f"is too large to replay: {reason}")
        return False

    async def discard(self, group: str, positions: Sequence[int] | None, limit: int) -> int:
        """Delete dead letters, oldest first."""
        async with self._browse(group) as browser:
            return _remove(browser, (await _select(browser, positions))[: max(limit, 0)])

    async def drop(self, group: str, topics: Sequence[str] | None) -> int:
        """Delete the queues of a group, or the bindings and dead letters of these topics."""
        connection = await self._connect()
        layouts = []
        if not self._names.has_foreign_queue(group):
            layouts = [self._names, *await self._layouts.others(group)]
        if topics is not None:
            bindings = [each for each in self._names.bindings(group, topics) if each.key in topics]
            await call_all(
                connection,
                *(unbinding(names, group, each) for names in layouts for each in bindings),
            )
            async with self._browse(group) as browser:
                held = await browser.read()
                return _remove(browser, [h for h in held if h.letter.message.topic in topics])
        deleted = sum([await self._layouts.delete(group, names) for names in layouts])
        if any(names.partitions for names in layouts):
            await self._layouts.delete_shared(group, members=True)
        [dead] = await call_all(connection, commands.Queue.Delete(queue=self._names.dead(group)))
        return deleted + (
            dead.message_count or 0 if isinstance(dead, commands.Queue.DeleteOk) else 0
        )

    @asynccontextmanager
    async def _browse(self, group: str) -> AsyncIterator[DeadLetterBrowser]:
        client, connection = self._publishing(), await self._connect()
        async with self._locks.hold(connection, self._names.dead_lock(group)) as locked:
            channel = await connection.channel()
            browser = DeadLetterBrowser(channel, client, self._names, group, locked=locked)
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
