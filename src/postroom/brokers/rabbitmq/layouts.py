"""Find out how many partitions a group has in RabbitMQ, and move it to another number.

A layout is a group's plain queue, or its queues for one number of partitions. Layouts share no
queue, so a move creates the new one and binds it before it removes the old one, and every message
is routed to at least one of them. The queue that counts the members is created last: consumers
cannot subscribe to new partitions before the old layout is gone.
"""

from collections.abc import Awaitable, Callable, Sequence
from dataclasses import replace

from pamqp import commands

from postroom.brokers.partitions import MAX_PARTITIONS, MOVE, describe, mismatch, unfinished
from postroom.brokers.rabbitmq.channel import GetOk
from postroom.brokers.rabbitmq.client import call_all, exchange_exists, passive
from postroom.brokers.rabbitmq.connection import Connection
from postroom.brokers.rabbitmq.topology import LEVELS, Names, delay_suffix, unbinding
from postroom.diagnostics import Problem
from postroom.errors import SettingsError

_BATCH = 100


class Layouts:
    """The layouts of the groups of one exchange."""

    def __init__(self, names: Names, connect: Callable[[], Awaitable[Connection]]) -> None:
        """Expect the layout of `names`."""
        self._names = names
        self._connect = connect
        self._last_found: dict[str, Names] = {}

    async def current(self, group: str) -> Names | None:
        """Return the layout that the group's consumers can use, the expected one if possible."""
        for names in filter(None, (self._last_found.get(group), self._names)):
            if await self._is_usable(names, group):
                return names
        for names in await self._search(group):
            if await self._is_usable(names, group):
                self._last_found[group] = names
                return names
        return None

    async def mismatch(self, group: str) -> Problem | None:
        """Return the problem if the group can only be consumed with other partitions."""
        if await self._is_usable(self._names, group):
            return None
        found = await self.current(group)
        return None if found is None else self.problem(group, found)

    def problem(self, group: str, found: Names) -> Problem:
        """Describe that the group has this layout instead of the expected one."""
        return Problem(
            problem=mismatch(f"the group {group!r}", found.partitions, self._names.partitions),
            fix=MOVE,
        )

    async def others(self, group: str) -> list[Names]:
        """Return the group's unexpected layouts, including what an interrupted move left."""
        connection = await self._connect()
        if (
            self._names.partitions is not None
            and await self._is_usable(self._names, group)
            and not await exchange_exists(connection, self._names.moving(group))
        ):
            plain = replace(self._names, partitions=None)
            return [plain] if await self._is_usable(plain, group) else []
        return await self._search(group)

    async def require_finished(self, group: str, old: Sequence[Names]) -> None:
        """Raise SettingsError unless these layouts have neither consumers nor messages."""
        connection = await self._connect()
        for names in old:
            # Delayed messages first: they move on to the queues.
            delayed = await _count_delayed(connection, names, group)
            queues = await passive(connection, *names.partition_queues(group))
            members = await passive(connection, names.member_count(group))
            # The counts omit what a consumer has prefetched, even one whose process has died.
            consumers = max((one.consumer_count or 0 for one in (*members, *queues)), default=0)
            found, wanted = names.partitions, self._names.partitions
            if consumers:
                raise SettingsError(
                    f"the group {group!r} cannot move from {describe(found)} to {describe(wanted)} "
                    f"while consumers are running ({consumers}): stop the relays, let the "
                    "consumers finish, stop them, and apply again"
                )
            if count := delayed + sum(one.message_count or 0 for one in queues):
                raise SettingsError(unfinished(group, count, found, wanted))

    async def begin_move(self, group: str) -> None:
        """Record that the group may have several layouts, until `finish_move`."""
        marker = self._names.moving(group)
        declare = commands.Exchange.Declare(exchange=marker, durable=True, internal=True)
        await call_all(await self._connect(), declare)

    async def finish_move(self, group: str, old: Sequence[Names], topics: Sequence[str]) -> None:
        """Remove the old layouts. Raises SettingsError if messages have reached them meanwhile."""
        connection = await self._connect()
        for names in old:
            bindings = names.bindings(group, topics)
            await call_all(connection, *(unbinding(names, group, each) for each in bindings))
        await self.require_finished(group, old)
        lost = sum([await self.delete(group, names) for names in old])
        await self.delete_shared(group, members=self._names.partitions is None)
        if lost:
            raise SettingsError(
                f"the old queues of the group {group!r} got messages just before they were deleted "
                f"({lost}): apply again, and run `postroom reconcile --repair`"
            )

    async def delete(self, group: str, names: Names) -> int:
        """Delete a layout; return the number of messages that it had."""
        exchanges = [] if names.partitions is None else [names.router(group), names.fallback(group)]
        # Partition 0 goes last, because `_search` looks for it.
        queues = dict.fromkeys([names.member_count(group), *names.partition_queues(group)[::-1]])
        answers = await call_all(
            await self._connect(),
            *(commands.Exchange.Delete(exchange=one) for one in exchanges),
            *(commands.Queue.Delete(queue=one) for one in queues),
        )
        return sum(
            one.message_count or 0 for one in answers if isinstance(one, commands.Queue.DeleteOk)
        )

    async def delete_shared(self, group: str, *, members: bool) -> None:
        """Delete the marker of a move, and with `members` what all partitioned layouts share."""
        names = [self._names.moving(group), *([self._names.members(group)] if members else [])]
        await call_all(
            await self._connect(), *(commands.Exchange.Delete(exchange=n) for n in names)
        )

    async def _is_usable(self, names: Names, group: str) -> bool:
        return bool(await passive(await self._connect(), names.member_count(group)))

    async def _search(self, group: str) -> list[Names]:
        """Return the unexpected layouts of which any part exists. AMQP cannot list queues."""
        if self._names.has_foreign_queue(group):
            return []
        connection = await self._connect()
        counts: list[int | None] = [None]
        if await exchange_exists(connection, self._names.members(group)):
            counts += range(1, MAX_PARTITIONS + 1)
        candidates = [replace(self._names, partitions=count) for count in counts]
        return [
            names
            for names in candidates
            if names != self._names and await passive(connection, names.queue(group))
        ]


async def _count_delayed(connection: Connection, names: Names, group: str) -> int:
    """Count a layout's messages in the delay queues, which all groups share.

    They are fetched and requeued, and keep their expiry. Messages only move to lower levels, so
    reading from the top down misses none.
    """
    suffixes = tuple(delay_suffix(queue).encode() for queue in names.partition_queues(group))
    found = 0
    for level in reversed(range(LEVELS)):
        for queue in await passive(connection, names.delay(level)):
            if queue.message_count:
                keys = await _routing_keys(connection, names.delay(level), queue.message_count)
                found += sum(key.endswith(suffixes) for key in keys)
    return found


async def _routing_keys(connection: Connection, queue: str, count: int) -> list[bytes]:
    keys: list[bytes] = []
    channel = await connection.channel()
    try:
        for start in range(0, count, _BATCH):
            get = commands.Basic.Get(queue=queue)
            calls = [channel.begin(get) for _ in range(min(_BATCH, count - start))]
            answers = [await call for call in calls]
            keys += [one.content.routing_key for one in answers if isinstance(one, GetOk)]
    finally:
        await channel.close()
    return keys
