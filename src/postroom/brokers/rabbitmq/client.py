"""Manage the publishing and consuming connections, and declare and inspect topology."""

import asyncio
import re
from collections import defaultdict, deque
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from datetime import timedelta
from typing import Any

from pamqp import commands
from pamqp.base import Frame

from postroom.broker import APPLY, Destination
from postroom.brokers.client import Reconnecting, respond_within
from postroom.brokers.rabbitmq import frames
from postroom.brokers.rabbitmq.channel import Channel, ChannelLost, Closed
from postroom.brokers.rabbitmq.connection import Connection, open_connection
from postroom.brokers.rabbitmq.nacks import Nacks
from postroom.brokers.rabbitmq.publisher import FIX_ROUTE, MAX_CACHED_TOPICS, Publisher, Target
from postroom.brokers.rabbitmq.topology import (
    DELIVERY_LIMIT,
    Declaration,
    Names,
    lookup,
    without_delivery_limit,
)
from postroom.brokers.rabbitmq.url import AmqpUrl
from postroom.brokers.tls import Tls
from postroom.diagnostics import Problem
from postroom.errors import BrokerUnavailable, RefusedForNow, SettingsError, TopologyMissing

MISSING, REFUSED, DIFFERENT = 404, 403, 406
ASK_OWNER = "have its owner create it, or correct the consumer's Source or the URL's virtual host"
CREATE_QUEUE = (
    "if this service used to declare it, add its exchanges to the Source, or "
    'exchanges=["amq.default"] if it has no binding, and run `postroom topology --apply`'
)
"""The name alone creates no queue: without its bindings, the queue would silently get nothing."""
MAX_PREFETCH = 65_535
_QUEUE_TYPE = re.compile(r"rabbit_(classic|quorum)_queue$")
_REFUSES_OFFSET_FROM = (3, 10)
_FAILOVER_SECONDS = 30.0
"""How long after a lost connection or a timeout a quorum queue may still lack a leader."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Options:
    """Connection options."""

    url: AmqpUrl
    tls: Tls | None
    heartbeat: timedelta
    connect_timeout: timedelta
    external: bool
    server_name: str | None
    """The name to send in the TLS handshake and to verify, if it is not the host's."""
    min_version: tuple[int, int]
    """The oldest supported server version."""

    @property
    def failover_seconds(self) -> float:
        """How long it may take to try every node."""
        return self.connect_timeout.total_seconds() * len(self.url.servers)


class QueueInUse(BrokerUnavailable):
    """A consumer was refused, because it or another one is exclusive."""


class Client(Reconnecting[Connection]):
    """A connection to RabbitMQ that is opened on demand."""

    def __init__(self, options: Options, name: str) -> None:
        """Connect with these options; `name` is the connection name shown by RabbitMQ."""
        nodes = deque(options.url.nodes)
        super().__init__(
            lambda: _connect_any(nodes, options, name), timeout=options.connect_timeout
        )


async def _connect_any(nodes: deque[AmqpUrl], options: Options, name: str) -> Connection:
    """Connect to the first node that accepts the connection."""
    errors = []
    for node in tuple(nodes):
        # Rotate first: after a lost connection or a cancelled attempt, start with the next node.
        nodes.rotate(-1)
        try:
            return await _connect(node, options, name)
        except BrokerUnavailable as error:
            errors.append(error)
    raise BrokerUnavailable("; ".join(map(str, errors))) from errors[-1]


async def _connect(node: AmqpUrl, options: Options, name: str) -> Connection:
    async with respond_within(node.place, options.connect_timeout.total_seconds()):
        return await open_connection(
            node,
            tls=options.tls,
            heartbeat=round(options.heartbeat.total_seconds()),
            external=options.external,
            name=name,
            server_name=options.server_name,
            min_version=options.min_version,
        )


class PublishingClient(Client):
    """A connection used only for publishing, so that blocking it does not stall consumers."""

    def __init__(self, options: Options, name: str, *, exchange: str, window: int) -> None:
        """Publish to `exchange`, with at most `window` unconfirmed messages per channel."""
        super().__init__(options, name)
        self._exchange = exchange
        self._window = window
        self.turns = defaultdict[Destination | None, asyncio.Lock](asyncio.Lock)
        """Held until a call writes, so that a later one cannot overtake it during its lookups."""
        self._opening = asyncio.Lock()
        self._confirms: dict[tuple[bool, Destination | None], Publisher] = {}
        self._nacks = Nacks(options.url.nodes)

    async def unblocked(self) -> Connection:
        """Return the connection. Raises BrokerUnavailable, also if it is blocked."""
        connection = await self.connection()
        if connection.blocked is not None:
            raise _blocked(connection.blocked)
        return connection

    async def confirms(self, *, copies: bool, destination: Destination | None = None) -> Publisher:
        """Return the confirm channel for messages, for copies, or for a destination.

        They are separate so that a message that closes its channel cannot fail a retry or another
        route. Raises BrokerUnavailable.
        """
        connection = await self.unblocked()
        async with self._opening:
            found = self._confirms.get((copies, destination))
            if found is None or not found.usable or found.connection is not connection:
                if not copies and destination is None:
                    await _require_writable(connection, self._exchange)
                if found is not None and (found.timed_out or found.connection is not connection):
                    self._nacks.interrupted(timed_out=found.timed_out, seconds=_FAILOVER_SECONDS)
                found = Publisher(
                    connection,
                    window=self._window,
                    nacks=self._nacks,
                    destination=destination,
                )
                await found.open()
                self._confirms[copies, destination] = found
            return found

    async def probe(self, exchange: str | None = None) -> None:
        """Check that the exchange accepts messages. Raises BrokerUnavailable."""
        await _require_writable(
            await self.unblocked(), self._exchange if exchange is None else exchange
        )

    async def refusals(
        self, channel: Publisher, targets: set[Target]
    ) -> dict[Target, RefusedForNow]:
        """Return the error of each target that would close the channel for all messages."""
        if len(channel.permitted) >= MAX_CACHED_TOPICS:
            channel.permitted.clear()
        refused = await refused_targets(channel.connection, targets - channel.permitted)
        channel.permitted |= targets - refused.keys()
        return {target: self._refusal(target, closed) for target, closed in refused.items()}

    def _refusal(self, target: Target, closed: Closed) -> RefusedForNow:
        if closed.code == DIFFERENT:
            fix = "leave out user_id, or give the relay's user the tag impersonator"
            return RefusedForNow(f"{closed.reason}; {fix}")
        fix = APPLY if target.exchange == self._exchange else FIX_ROUTE
        error = translate(closed, _exchange_title(target.exchange), fix)
        return RefusedForNow(error.reason, count_attempt=False)


async def _require_writable(connection: Connection, exchange: str) -> None:
    for closed in (await refused_targets(connection, [Target(exchange)])).values():
        raise translate(closed, _exchange_title(exchange))


def _exchange_title(exchange: str) -> str:
    return f"the exchange {exchange or 'amq.default'!r}"


async def refused_targets(
    connection: Connection, targets: Iterable[Target]
) -> dict[Target, Closed]:
    """Return those to which a publish fails, with the reply. Raises BrokerUnavailable."""
    refused = {}
    pending = list(targets)
    while pending and (failure := await _first_refusal(connection, pending)):
        position, closed = failure
        for target in pending[position:]:
            if _shares_refusal(target, pending[position], closed):
                refused[target] = closed
        pending = [target for target in pending[position:] if target not in refused]
    return refused


def _shares_refusal(target: Target, refused: Target, closed: Closed) -> bool:
    if closed.code == DIFFERENT:
        return target.user_id == refused.user_id
    return target == refused if closed.is_topic_refused else target.exchange == refused.exchange


async def _first_refusal(
    connection: Connection, targets: Sequence[Target]
) -> tuple[int, Closed] | None:
    """Publish an empty message to each target in a transaction, and roll it back.

    This is the only way in AMQP to check, without side effects, that the exchange exists, that
    the user may write to it, and that the broker is not blocking publishers.
    """
    channel = await connection.channel()
    blocked = asyncio.ensure_future(connection.blocked_changed.wait())
    passed = 0
    try:
        channel.begin(commands.Tx.Select())
        replies = []
        for target in targets:
            channel.write(_probe_frames(target, channel.number, connection.frame_max))
            replies.append(channel.begin(commands.Tx.Rollback()))
        waits: list[asyncio.Future[Any]] = [replies[-1], blocked]
        await asyncio.wait(waits, return_when=asyncio.FIRST_COMPLETED)
        if connection.blocked is not None:
            raise _blocked(connection.blocked)
        for reply in replies:
            await reply
            passed += 1
    except ChannelLost as lost:
        if lost.closed.code not in {MISSING, REFUSED, DIFFERENT}:
            raise BrokerUnavailable(lost.reason) from lost
        return passed, lost.closed
    finally:
        blocked.cancel()
        channel.drop()
    return None


def _probe_frames(target: Target, channel: int, frame_max: int) -> bytes:
    method = frames.publish_method(channel, target.exchange, target.routing_key, mandatory=False)
    fields = {} if target.user_id is None else {frames.USER_ID: frames.short(target.user_id)}
    # A recent-history exchange would keep the message despite the rollback.
    headers = {b"x-recent-history-no-store": b"t\1"}
    flags, packed = frames.Properties(fields=fields, headers=headers).packed()
    return method + frames.content_frames(channel, packed, flags, b"", frame_max)


async def apply(connection: Connection, wanted: Sequence[Declaration]) -> None:
    """Create what is missing. Raises SettingsError if an object exists with different settings."""
    pending = []
    for declaration in wanted:
        part = declaration.part
        if part.foreign:
            if await exists(connection, part.kind, part.name) is False:
                raise foreign_missing(part.kind, part.name)
        elif not (declaration.if_missing and await exists(connection, part.kind, part.name)):
            pending.append(declaration)
    retried: set[str] = set()
    while not await _declare(connection, pending, retried):
        pass


async def _declare(connection: Connection, wanted: list[Declaration], retried: set[str]) -> bool:
    """Send the declarations, and return False if they must be repeated.

    That happens in three cases:

    - Another process deleted the gate.
    - A queue's node is reported as down, which RabbitMQ also does if another process creates the
      queue at that moment. Each queue gets one retry, which `retried` records.
    - A queue from RabbitMQ 3 lacks the delivery limit. Its declaration in `wanted` is replaced by
      one without it.
    """
    temporary = [each.method for each in wanted if each.temporary]
    channel = await connection.channel()
    try:
        calls = [(each, channel.begin(each.method)) for each in wanted]
        for each, call in calls:
            try:
                await call
            except ChannelLost as lost:
                if each.temporary and lost.closed.code == MISSING:
                    return False
                if (
                    lost.closed.code == MISSING
                    and isinstance(each.method, commands.Queue.Declare)
                    and each.part.name not in retried
                ):
                    retried.add(each.part.name)
                    return False
                if (
                    lost.closed.code == DIFFERENT
                    and DELIVERY_LIMIT in lost.closed.reason
                    and (older := without_delivery_limit(each))
                ):
                    wanted[wanted.index(each)] = older
                    return False
                raise _not_declared(each, lost.closed) from lost
        for method in temporary:
            if isinstance(method, commands.Exchange.Declare):
                await channel.begin(commands.Exchange.Delete(exchange=method.exchange))
    finally:
        await channel.close()
    return True


def _not_declared(what: Declaration, closed: Closed) -> BrokerUnavailable | SettingsError:
    name = f"{what.part.kind} {what.part.name!r}"
    if closed.code == DIFFERENT:
        fix = "change the URL options"
        if what.part.kind == "queue" and not what.part.common:
            fix += ", or use the queue as it is with Source(queue=...)"
        return SettingsError(f"{name} exists with different settings: {closed.reason}; {fix}")
    return BrokerUnavailable(f"{name} cannot be created: {closed.reason}")


async def passive(connection: Connection, *queues: str) -> list[commands.Queue.DeclareOk]:
    """Return the counts of these queues in order, stopping at the first that does not exist."""
    channel = await connection.channel()
    found: list[commands.Queue.DeclareOk] = []
    calls = [channel.begin(commands.Queue.Declare(queue=each, passive=True)) for each in queues]
    try:
        for call in calls:
            answer = await call
            if isinstance(answer, commands.Queue.DeclareOk):
                found.append(answer)
    except ChannelLost as lost:
        if lost.closed.code != MISSING:
            raise translate(lost.closed, f"the queue {queues[len(found)]!r}") from lost
    finally:
        await channel.close()
    return found


async def queue_type(connection: Connection, queue: str) -> str | None:
    """Return `classic`, `quorum` or `stream`; None if RabbitMQ does not tell.

    Only a stream accepts a consumer with an offset. Any other queue names its type in the refusal,
    so it never has this consumer, and delivers nothing. Servers before 3.10 are not asked: there
    any queue accepts it, which would requeue a message and delete an auto-delete queue.
    """
    if connection.version < _REFUSES_OFFSET_FROM:
        return None
    request = commands.Basic.Consume(queue=queue, arguments={"x-stream-offset": "next"})
    try:
        await call_all(connection, commands.Basic.Qos(prefetch_count=1), request)
    except ChannelLost as lost:
        if lost.closed.code not in {MISSING, REFUSED, DIFFERENT}:
            raise BrokerUnavailable(lost.reason) from lost
        named = _QUEUE_TYPE.search(lost.closed.reason)
        return named[1] if named else None
    return "stream"


def stream_problem(queue: str) -> Problem:
    """Return why a consumer does not read a stream."""
    return Problem(
        problem=f"the queue {queue!r} is a stream, and a worker would skip all that was published "
        "before it subscribed",
        fix="name a classic or quorum queue, or the stream's exchange in Source(exchanges=...)",
    )


async def require_exchange(connection: Connection, exchange: str) -> None:
    """Raise TopologyMissing if the exchange does not exist."""
    channel = await connection.channel()
    try:
        await channel.begin(commands.Exchange.Declare(exchange=exchange, passive=True))
    except ChannelLost as lost:
        raise translate(lost.closed, f"the exchange {exchange!r}") from lost
    finally:
        await channel.close()


async def exchange_exists(connection: Connection, exchange: str) -> bool:
    """Return whether the exchange exists, as far as this user may know."""
    return bool(await exists(connection, "exchange", exchange))


async def exists(connection: Connection, kind: str, name: str) -> bool | None:
    """Return whether a queue or an exchange exists; None if this user may not know."""
    try:
        declare = lookup(kind, name)
    except ValueError:  # not a valid name, so Postroom has not created it
        return False
    try:
        await call_all(connection, declare)
    except ChannelLost as lost:
        if lost.closed.code not in {MISSING, REFUSED}:
            raise
        return False if lost.closed.code == MISSING else None
    return True


def foreign_missing(kind: str, name: str) -> TopologyMissing:
    """Return the error for a missing queue or exchange that Postroom does not create."""
    fix = f"{CREATE_QUEUE}; otherwise {ASK_OWNER}" if kind == "queue" else ASK_OWNER
    return TopologyMissing(f"the {kind} {name!r} does not exist: {fix}")


def queue_missing(names: Names, group: str) -> TopologyMissing:
    """Return the error for a group whose queue does not exist."""
    if names.has_foreign_queue(group) and not names.source(group).exchanges:
        return foreign_missing("queue", names.queue(group))
    return TopologyMissing(f"the queue {names.queue(group)!r} does not exist; {APPLY}")


async def call_all(connection: Connection, *methods: Frame) -> list[Frame]:
    """Send the methods on a channel of their own, and return the replies. Raises ChannelLost."""
    channel = await connection.channel()
    try:
        return [await call for call in [channel.begin(method) for method in methods]]
    finally:
        await channel.close()


async def consume(
    channel: Channel, queue: str, prefetch: int, *, exclusive: bool = False, tag: str = ""
) -> None:
    """Set the prefetch limit and start consuming. Raises BrokerUnavailable."""
    try:
        await channel.call(
            commands.Basic.Qos(prefetch_count=min(prefetch, MAX_PREFETCH)), commands.Basic.QosOk
        )
        request = commands.Basic.Consume(queue=queue, consumer_tag=tag, exclusive=exclusive)
        await channel.call(request, commands.Basic.ConsumeOk)
    except ChannelLost as lost:
        raise translate(lost.closed, f"the queue {queue!r}") from lost


def translate(closed: Closed, what: str, fix: str = APPLY) -> BrokerUnavailable:
    """Return the error for a channel that was closed while `what` was used."""
    match closed.code:
        case 404:
            return TopologyMissing(f"{what} does not exist ({closed.reason}); {fix}")
        case 403 if closed.is_in_use:
            return QueueInUse(f"{what} has another consumer: {closed.reason}")
        case 403:
            return BrokerUnavailable(f"no permission for {what}: {closed.reason}")
        case _:
            return BrokerUnavailable(closed.reason)


def _blocked(reason: str) -> BrokerUnavailable:
    return BrokerUnavailable(f"the broker is blocking publishers: {reason}")
