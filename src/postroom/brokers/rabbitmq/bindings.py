"""Check and repair the bindings of a group's queue.

AMQP cannot list bindings, but it can test whether an exchange exists. So each binding that Postroom
creates is recorded by a marker: an internal exchange that carries no messages, and that RabbitMQ
deletes together with the queue. One more marker per group is deleted together with the exchange.
The management API, if configured, is asked instead.

A foreign queue gets no markers, because its owner may have created the same binding before.

Without the management API, `topology` shows a binding for retries or partitions as found if both of
its ends exist. It then finds an unused binding only by the topics of the consumer's stored
messages, so an operator must prune before discarding those. Pruning leaves queued messages in
place. `drop_group` with topics removes those topics' bindings and dead letters. A consumer that may
create markers but not bind them leaves markers that outlive its group.
"""

from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Iterator, Sequence
from contextlib import asynccontextmanager, suppress

from pamqp import commands
from pamqp.base import Frame

from postroom.brokers.rabbitmq.channel import ChannelLost
from postroom.brokers.rabbitmq.client import MISSING, REFUSED, call_all, passive
from postroom.brokers.rabbitmq.connection import Connection
from postroom.brokers.rabbitmq.management import ENABLE, Management
from postroom.brokers.rabbitmq.topology import Binding, Names, route, unbinding
from postroom.diagnostics import Problem
from postroom.errors import BrokerUnavailable, SettingsError, TopologyMissing

_APPLY = "run `postroom topology MODULE:CONSUMER --apply`"
_MAX_KEY_BYTES = 255


class Bindings:
    """The bindings between exchanges and the queues of the groups."""

    def __init__(
        self,
        names: Names,
        connect: Callable[[], Awaitable[Connection]],
        management: Management | None,
    ) -> None:
        """Use the connection that `connect` returns."""
        self._names = names
        self._connect = connect
        self._management = management

    async def check(self, group: str, topics: Sequence[str], *, repair: bool) -> list[Problem]:
        """Return why the group may miss some topics. With `repair`, bind them if permitted."""
        names = self._names
        wanted = names.bindings(group, topics)
        if not wanted or not await passive(await self._connect(), names.member_count(group)):
            return []
        if any(len(binding.key.encode()) > _MAX_KEY_BYTES for binding in wanted):
            problem = f"a topic of {self._title(group)} is too long for a routing key"
            return [Problem(problem=problem, fix=f"use at most {_MAX_KEY_BYTES} bytes")]
        if repair and await self._exists(names.applying_marker(group)):
            if await self._verify(group, wanted):
                raise TopologyMissing(
                    f"{self._title(group)} is still being bound; if that was interrupted, {_APPLY}"
                )
            return []
        if repair:
            # Separately, so that a missing or forbidden exchange does not stop the others.
            bound = [
                await self._succeed(
                    *(route(names, group, each).method for each in wanted if each.exchange == name)
                )
                for name in names.exchanges(group)
            ]
            if all(bound):
                await self.mark(group, topics)
                return []
        return await self._verify(group, wanted)

    async def existing(self, group: str, wanted: Sequence[Binding]) -> Collection[Binding] | None:
        """Return the bindings of a group that are listed or recorded; None if that is unknown."""
        if (listed := await self._listed(group)) is not None:
            return listed
        return None if self._names.has_foreign_queue(group) else await self._marked(group, wanted)

    async def unused(
        self, group: str, topics: Sequence[str], other_topics: Collection[str]
    ) -> list[Binding]:
        """Return the bindings that Postroom has recorded, and that these topics do not need."""
        names = self._names
        if names.has_foreign_queue(group):
            return []
        candidates = await self._listed(group)
        if candidates is None:
            keys = {*topics, *(key for topic in other_topics for key in _keys_for(topic))}
            exchanges = {names.exchange, *names.exchanges(group)}
            candidates = {Binding(exchange, key) for exchange in exchanges for key in keys}
        others = sorted(candidates.difference(names.bindings(group, topics)), key=repr)
        return [binding for binding in others if await self._is_marked(group, binding)]

    async def remove(self, group: str, bindings: Sequence[Binding]) -> None:
        """Remove the bindings and their markers. Raises BrokerUnavailable."""
        for binding in bindings:
            unmark = commands.Exchange.Delete(exchange=self._names.marker(group, binding))
            await call_all(await self._connect(), unbinding(self._names, group, binding), unmark)

    async def _listed(self, group: str) -> set[Binding] | None:
        if self._management is not None:
            with suppress(BrokerUnavailable):  # `check` reports it
                return await self._management.bindings(self._names, group)
        return None

    @asynccontextmanager
    async def repairs_suspended(self, groups: Collection[str]) -> AsyncIterator[None]:
        """Keep consumers from binding these groups, if permitted, until the block ends.

        One that bound its new queue early would make a topic routable before the others have it.
        """
        markers = [
            self._names.applying_marker(group) for group in groups if self._names.exchanges(group)
        ]
        try:
            for marker in markers if len(markers) > 1 else ():
                await self._succeed(declare_marker(marker))
            yield
        except SettingsError, BrokerUnavailable:
            with suppress(BrokerUnavailable, ChannelLost):
                await self._delete(markers)
            raise
        await self._delete(markers)  # also those of an interrupted run

    async def _delete(self, markers: Sequence[str]) -> None:
        for marker in markers:
            await self._succeed(commands.Exchange.Delete(exchange=marker))

    async def _verify(self, group: str, wanted: Sequence[Binding]) -> list[Problem]:
        if self._management is None:
            return await self._check_markers(group, wanted)
        try:
            bound = await self._management.bindings(self._names, group)
        except BrokerUnavailable as error:
            fix = "correct the `management` option, and give the user the tag `management`"
            unread = Problem(problem=error.reason, fix=fix)
            return [unread, *await self._check_markers(group, wanted)]
        if missing := [binding for binding in wanted if binding not in bound]:
            problem = f"{self._title(group)} has no binding for {self._describe(missing)}"
            return [Problem(problem=f"{problem}, so it misses those messages", fix=_APPLY)]
        return []

    async def mark(self, group: str, topics: Sequence[str]) -> None:
        """Record, if permitted, that these topics are bound."""
        names = self._names
        if names.has_foreign_queue(group):
            return
        methods: list[Frame] = []
        for binding in names.bindings(group, topics):
            marker = names.marker(group, binding)
            methods.append(declare_marker(marker))
            methods.append(route(names, group, Binding(marker, binding.key)).method)
        if names.needs_exchange([group]):
            marker = names.marker(group, None)
            methods.append(declare_marker(marker))
            methods.append(commands.Exchange.Bind(destination=names.exchange, source=marker))
        await self._succeed(*methods)

    async def unmark(self, group: str, topics: Sequence[str] | None) -> None:
        """Delete, if permitted, the markers of these topics, or the marker of the whole group."""
        bindings: Sequence[Binding | None] = [None]
        if topics is not None:
            bindings = [each for each in self._names.bindings(group, topics) if each.key in topics]
        await self._delete([self._names.marker(group, binding) for binding in bindings])

    async def _is_marked(self, group: str, binding: Binding | None) -> bool:
        return await self._exists(self._names.marker(group, binding))

    async def _exists(self, marker: str) -> bool:
        return await self._succeed(commands.Exchange.Declare(exchange=marker, passive=True))

    async def _marked(self, group: str, bindings: Sequence[Binding]) -> list[Binding]:
        if self._names.needs_exchange([group]) and not await self._is_marked(group, None):
            bindings = [each for each in bindings if each.exchange != self._names.exchange]
        return [binding for binding in bindings if await self._is_marked(group, binding)]

    async def _check_markers(self, group: str, wanted: Sequence[Binding]) -> list[Problem]:
        if self._names.has_foreign_queue(group):
            problem = (
                f"whether {self._title(group)} is bound for {self._describe(wanted)} is unknown"
            )
            return [Problem(problem=problem, fix=f"{ENABLE} to verify it", advisory=True)]
        marked = await self._marked(group, wanted)
        if not (missing := [binding for binding in wanted if binding not in marked]):
            return []
        return [
            Problem(
                problem=f"{self._title(group)} has no recorded binding for "
                f"{self._describe(missing)}, so it may miss those messages",
                fix=f"{_APPLY} as a user with permissions on postroom.*; if another tool creates "
                f"the bindings, {ENABLE} to verify them",
            )
        ]

    def _describe(self, bindings: Sequence[Binding]) -> str:
        return ", ".join(
            str(each) if each.exchange == self._names.exchange else f"'{each}' of {each.exchange}"
            for each in bindings
        )

    async def _succeed(self, *methods: Frame) -> bool:
        """Send the methods; return False if one is not permitted or names something missing."""
        connection = await self._connect()
        try:
            await call_all(connection, *methods)
        except ChannelLost as lost:
            if lost.closed.code not in {MISSING, REFUSED}:
                raise
            return False
        return True

    def _title(self, group: str) -> str:
        kind = "queue" if self._names.partitions is None else "exchange"
        return f"the {kind} {self._names.destination(group)!r}"


def _keys_for(topic: str) -> Iterator[str]:
    """Yield a topic, and the usual patterns by which it may have arrived."""
    yield topic
    words = topic.split(".")
    for index in range(len(words)):
        yield ".".join([*words[:index], "#"])
        yield ".".join([*words[:index], "*", *words[index + 1 :]])


def declare_marker(name: str) -> Frame:
    """Return the method that creates a marker, which is deleted with its last binding."""
    return commands.Exchange.Declare(exchange=name, durable=True, auto_delete=True, internal=True)
