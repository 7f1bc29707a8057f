"""Compare the wanted topology with what exists, and report settings that weaken a guarantee.

With the management API, the log and `doctor` name the arguments and policies that can lose or
reorder messages: transient, auto-delete, a TTL, a length limit, priorities and a delivery limit.
Without the API they report these settings as unknown, and an exchange's type is learned from a
redeclaration that changes nothing.

`rehearse` and `reconcile` compare a route's destination with each consumer's source. For a named
queue's own bindings or a headers exchange, they assume that a consumer receives the types that it
handles.
"""

import re
from collections.abc import Awaitable, Callable, Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Any

from pamqp import commands
from pamqp.base import Frame

from postroom._internal.patterns import is_pattern
from postroom.broker import Destination, TopologyPart
from postroom.brokers.rabbitmq.bindings import Bindings
from postroom.brokers.rabbitmq.channel import ChannelLost
from postroom.brokers.rabbitmq.client import (
    CREATE_QUEUE,
    DIFFERENT,
    MISSING,
    REFUSED,
    call_all,
    exists,
    queue_type,
    refused_targets,
    stream_problem,
)
from postroom.brokers.rabbitmq.connection import Connection
from postroom.brokers.rabbitmq.management import ENABLE, Management
from postroom.brokers.rabbitmq.publisher import Target, target_of
from postroom.brokers.rabbitmq.subscription import DEFAULT_DELIVERY_LIMIT, UNLIMITED, QueueLimit
from postroom.brokers.rabbitmq.topology import Names, declarations, lookup, route
from postroom.diagnostics import Problem
from postroom.errors import BrokerUnavailable

_KNOWN_TYPES = {"amq.direct": "direct", "amq.fanout": "fanout", "amq.topic": "topic"}
_OTHER_TYPE = re.compile(r"inequivalent arg 'type'.* current is '([^']+)'")
_RISKS = {
    "message-ttl": "messages that wait longer than this TTL are dropped or dead-lettered",
    "expires": "it is deleted with its messages after that time without a consumer",
    "max-length": "messages beyond this length limit are dropped, dead-lettered or refused",
    "max-length-bytes": "messages beyond this length limit are dropped, dead-lettered or refused",
    "max-priority": "a message with a higher priority overtakes earlier ones of its key",
    "delivery-limit": "restarts can requeue a message until it is dropped or dead-lettered",
}
_UNKNOWN = {
    "queue": "is transient or auto-delete, or has a TTL, a length limit, priorities or a delivery "
    "limit, which can lose or reorder messages",
    "exchange": "is transient, so that a restart of RabbitMQ can remove its bindings",
}


class Inspector:
    """Reads the queues and exchanges of groups and routes, and changes nothing."""

    def __init__(
        self,
        names: Names,
        connect: Callable[[], Awaitable[Connection]],
        management: Management | None,
        bindings: Bindings,
    ) -> None:
        """Use the connection that `connect` returns."""
        self._names = names
        self._connect = connect
        self._management = management
        self._bindings = bindings
        self._queue_types: dict[str, tuple[Connection, str | None]] = {}

    async def parts(
        self, groups: Mapping[str, Sequence[str]], other_topics: Collection[str]
    ) -> list[TopologyPart]:
        """Return the wanted parts with their state, and then the unused bindings."""
        names = self._names
        connection = await self._connect()
        bound = {
            group: await self._bindings.existing(group, names.bindings(group, topics))
            for group, topics in groups.items()
        }
        present: dict[tuple[str, str], bool | None] = {}
        parts = []
        for declaration in declarations(names, groups):
            if declaration.temporary:
                continue
            part = declaration.part
            if part.kind == "binding":
                # Those for retries and partitions have no record, but are created with their ends.
                ends = [present.get(end) for end in _ends(declaration.method)]
                is_present = False if False in ends else all(ends) or None
            else:
                is_present = await exists(connection, part.kind, part.name)
                present[part.kind, part.name] = is_present
            if is_present and declaration.binding is not None:
                group, binding = declaration.binding
                existing = bound[group]
                is_present = None if existing is None else binding in existing
            if is_present and declaration.if_missing and await self._is_foreign(part):
                part = replace(part, detail="used as it is", foreign=True)
            if is_present is False and part.foreign and part.kind == "queue":
                part = replace(part, warning=CREATE_QUEUE)
            if is_present is not None:
                part = replace(part, state="found" if is_present else "missing")
            parts.append(part)
        for group, topics in groups.items():
            unused = await self._bindings.unused(group, topics, other_topics)
            parts += (replace(route(names, group, each).part, state="unused") for each in unused)
        return parts

    async def route_parts(
        self, connection: Connection, destination: Destination, topics: Mapping[str, str]
    ) -> list[TopologyPart]:
        """Return a route's exchanges or queues; `connection` is the one for publishing."""
        kind = "exchange" if destination.queue is None else "queue"
        targets: dict[str, list[Target]] = {}
        for message_type, topic in topics.items():
            name = destination.name_for(message_type, topic)
            targets.setdefault(name, []).append(target_of(destination, message_type, topic))
        name = destination.name_for("", "")
        if name in {destination.exchange, destination.queue}:  # it has no placeholder
            targets.setdefault(name, [target_of(destination, "", "")])
        return [await self._route_part(connection, kind, name, targets[name]) for name in targets]

    async def _route_part(
        self, connection: Connection, kind: str, name: str, targets: Sequence[Target]
    ) -> TopologyPart:
        part = TopologyPart(
            kind=kind, name=name or "amq.default", detail="used as it is", foreign=True
        )
        try:
            lookup(kind, name)
            refused = await refused_targets(connection, targets)
        except ValueError:  # pamqp accepts fewer names than RabbitMQ
            return part
        warnings = [
            f"this user may not publish there ({closed.reason}); grant the relay's user write"
            for target, closed in refused.items()
            # The empty key is only a substitute for unknown topics.
            if closed.code == REFUSED and (target.routing_key or not closed.is_topic_refused)
        ][:1]
        is_default = kind == "exchange" and not targets[0].exchange
        is_writable = kind == "exchange" and not refused
        is_present = is_default or is_writable or await exists(connection, kind, name)
        if is_present and not is_default and self._management is not None:
            problems = await self._check_settings(kind, name)
            warnings += (f"{problem.problem}; {problem.fix}" for problem in problems)
        if is_present is not None:
            part = replace(part, state="found" if is_present else "missing")
        return replace(part, warning=". ".join(warnings))

    async def _is_foreign(self, part: TopologyPart) -> bool:
        return part.kind == "queue" or await self._type_of(part.name) not in {"direct", None}

    async def missing_exchanges(self, group: str) -> list[str]:
        """Return the foreign exchanges of a group that do not exist."""
        connection = await self._connect()
        return [
            name
            for name in self._names.exchanges(group)
            if name != self._names.exchange and await exists(connection, "exchange", name) is False
        ]

    async def weaknesses(self, group: str, topics: Sequence[str]) -> list[Problem]:
        """Return the patterns that cannot match, and the settings that can lose or reorder."""
        names = self._names
        problems = []
        bindings = names.bindings(group, topics)
        for exchange in names.exchanges(group):
            keys = [binding.key for binding in bindings if binding.exchange == exchange]
            if patterns := ", ".join(filter(is_pattern, keys)):
                problems += await self._check_patterns(exchange, patterns)
            if exchange not in _KNOWN_TYPES:
                problems += await self._check_settings("exchange", exchange)
        if (stream := await self.stream_problem(group)) is not None:
            problems.append(stream)
        elif names.has_foreign_queue(group):
            problems += await self._check_settings("queue", names.queue(group))
        return problems

    async def stream_problem(self, group: str) -> Problem | None:
        """Return the problem of a group whose source names a stream."""
        if await self._foreign_queue_type(group) == "stream":
            return stream_problem(self._names.queue(group))
        return None

    async def _foreign_queue_type(self, group: str) -> str | None:
        if not self._names.has_foreign_queue(group):
            return None
        queue, connection = self._names.queue(group), await self._connect()
        # Once for each connection, because RabbitMQ logs the question as an error.
        asked_on, kind = self._queue_types.get(queue, (None, None))
        if asked_on is not connection or kind in {None, "stream"}:
            kind = await queue_type(connection, queue)
            self._queue_types[queue] = connection, kind
        return kind

    async def queue_limit(self, group: str) -> QueueLimit | None:
        """Return the delivery limit of the group's first queue, if the management API tells it."""
        if self._management is not None:
            queue = self._names.queue(group, 0)
            with suppress(BrokerUnavailable):
                settings = await self._management.settings("queue", queue)
                # The statistics are seconds old, but before 4.2.5 only they have the policy.
                settings |= await self._management.settings("queue", queue, statistics=False)
                return _queue_limit(settings, (await self._connect()).version)
        return None

    async def may_be_quorum(self, group: str) -> bool:
        """Return False if the group's queue is known to be classic."""
        if self._names.has_foreign_queue(group):
            return await self._foreign_queue_type(group) != "classic"
        return self._names.queue_type == "quorum"

    async def _check_patterns(self, exchange: str, patterns: str) -> list[Problem]:
        kind = await self._type_of(exchange)
        if kind == "direct" or (kind is None and exchange == "postroom"):
            problem = f"the pattern {patterns} cannot match on the direct exchange {exchange!r}"
            fix = "list the routing keys in Source(topics=...), or use a topic exchange"
            return [Problem(problem=f"{problem}, so those messages do not arrive", fix=fix)]
        if kind is None:
            problem = f"the pattern {patterns} cannot match if {exchange!r} is a direct exchange"
            return [Problem(problem=problem, fix=f"{ENABLE} to check it", advisory=True)]
        return []

    async def _type_of(self, exchange: str) -> str | None:
        if exchange in _KNOWN_TYPES:
            return _KNOWN_TYPES[exchange]
        if self._management is not None:
            with suppress(BrokerUnavailable):
                return (await self._management.settings("exchange", exchange)).get("type")
        # Redeclaring changes nothing, and a refusal names the first difference, type first. If the
        # exchange is missing, the lookup closes the channel before that.
        declare = commands.Exchange.Declare(exchange=exchange, durable=True)
        try:
            await call_all(await self._connect(), lookup("exchange", exchange), declare)
        except ChannelLost as lost:
            if lost.closed.code == REFUSED:
                return None
            if lost.closed.code not in {DIFFERENT, MISSING}:
                raise
            if other := _OTHER_TYPE.search(lost.closed.reason):
                return other[1]
        return "direct"  # also a missing one, as Postroom will create it

    async def _check_settings(self, kind: str, name: str) -> list[Problem]:
        title = f"the {kind} {name!r}"
        fix = f"ask its owner, or {ENABLE}"
        if self._management is not None:
            try:
                settings = await self._management.settings(kind, name)
            except BrokerUnavailable as error:
                fix = f"ask its owner, because {error.reason}"
            else:
                version = (await self._connect()).version
                risks = (
                    _queue_risks(settings, version)
                    if kind == "queue"
                    else _exchange_risks(settings)
                )
                fix = "if that matters, ask its owner to change it"
                return [
                    Problem(problem=f"{title} {risk}", fix=fix, advisory=True) for risk in risks
                ]
        if kind == "exchange" and name == self._names.exchange:
            return []  # usually Postroom's own
        problem = f"AMQP cannot tell whether {title} {_UNKNOWN[kind]}"
        return [Problem(problem=problem, fix=fix, advisory=True)]


def _ends(method: Frame) -> list[tuple[str, str]]:
    """Return the kind and the name of the two parts that a binding connects."""
    if isinstance(method, commands.Queue.Bind):
        return [("exchange", method.exchange), ("queue", method.queue)]
    return [("exchange", str(method[end])) for end in ("source", "destination")]


def _exchange_risks(settings: Mapping[str, Any]) -> Iterator[str]:
    if not settings.get("durable"):
        yield "is transient: after a server restart, messages are missed until it is bound again"


def _queue_risks(settings: Mapping[str, Any], version: tuple[int, int]) -> Iterator[str]:
    if not settings.get("durable"):
        yield "is transient: a restart of RabbitMQ deletes it with its messages"
    if settings.get("auto_delete"):
        yield "is auto-delete: it is deleted with its messages when its consumer stops"
    limits = _limits(settings, version)
    for name, risk in _RISKS.items():
        if limits.get(name, -1) != -1:
            yield f"has {name}={limits[name]}: {risk}"


def _limits(settings: Mapping[str, Any], version: tuple[int, int]) -> dict[str, Any]:
    limits: dict[str, Any] = {}
    if settings.get("type") == "quorum" and version >= (4, 0):
        limits["delivery-limit"] = DEFAULT_DELIVERY_LIMIT
    limits.update(settings.get("effective_policy_definition") or {})
    for name, value in dict(settings.get("arguments") or {}).items():
        limits[name.removeprefix("x-")] = value
    return limits


def _queue_limit(settings: Mapping[str, Any], version: tuple[int, int]) -> QueueLimit:
    """Count on a quorum queue without a limit too: a policy can give it one at any time."""
    policy = settings.get("effective_policy_definition") or {}
    # The lower of the argument and the policy applies, and -1 stands for no limit.
    values = (_limits(settings, version).get("delivery-limit"), dict(policy).get("delivery-limit"))
    deliveries = [value + 1 for value in values if isinstance(value, int) and value >= 0]
    if "effective_policy_definition" in settings:
        deliveries.append(UNLIMITED)
    return QueueLimit(settings.get("type") != "classic", min(deliveries, default=None))
