"""Define the RabbitMQ topology: the exchange, and the group, dead-letter and delay queues.

A delayed retry passes through a cascade of queues with TTLs of 0.1 s, 0.2 s, 0.4 s and so on. The
bits of its routing key select the queues whose TTLs add up to the delay, so no message waits behind
one with a longer delay. The last exchange routes it back to the group's queue. All groups of a
virtual host share the cascade.

A relay may be publishing while a topic's first bindings are created. RabbitMQ accepts a message as
soon as one queue is bound, so a group bound a moment later would miss it. AMQP creates bindings one
at a time, so the queues are first bound to a gate: a temporary exchange that a single binding then
connects for all of them. A queue receives a message once, however many bindings match.

A partitioned group has a headers exchange, its router, in place of the queue. The router selects a
partition's queue by the lane header, and its alternate exchange sends other messages to the first.

Delays are rounded up to 0.1 s, and those over 109 minutes take several passes. A quorum delay queue
can stall on retries whose group queue was deleted. The queue `postroom.delay.quorum.discard`
prevents that, and `topology --apply` restores its bindings after a server restart. If the server
crashes as a delay ends, a quorum queue delivers the message only after
`dead_letter_worker_publisher_confirm_timeout` (180,000 ms, in `advanced.config`).

With 12 partitions, the router's alternate exchange is `postroom.billing.p12.fallback`, and the
consumers of the empty queue `postroom.billing.p12.members` count the group's processes. All
partitions share `postroom.billing.dead`, and a replay goes to its key's partition. With the
exchange `amq.topic`, queue names start with `postroom.amq.topic`.
"""

from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from datetime import timedelta
from hashlib import sha256
from typing import Literal

from pamqp import commands
from pamqp.base import Frame
from pamqp.common import FieldTable

from postroom.broker import Source, TopologyPart
from postroom.brokers.rabbitmq.mapping import LANE
from postroom.store.lane import LANES

QueueType = Literal["classic", "quorum"]
_Arguments = tuple[tuple[str, str | int], ...]

LEVELS = 16
UNIT = timedelta(milliseconds=100)
MAX_DELAY = UNIT * (2**LEVELS - 1)
"""The longest delay of one pass, nearly two hours; a longer one takes several."""
_NO_DELIVERY_LIMIT_FROM = (4, 0)
DELIVERY_LIMIT = "x-delivery-limit"
MIN_VERSION = {"classic": (3, 8), "quorum": (3, 10)}
"""Single active consumer needs 3.8, and at-least-once dead-lettering needs 3.10."""
_MAX_QUEUE_NAME = 255
_DEFAULT_SOURCE = Source()
DEFAULT_EXCHANGE = frozenset({"", "amq.default"})
"""The names of the exchange that reaches every queue by its name, without a binding."""


@dataclass(frozen=True, slots=True)
class Binding:
    """What a group receives from an exchange."""

    exchange: str
    key: str
    arguments: _Arguments = ()
    """Those of a headers exchange, sorted."""

    def __str__(self) -> str:
        """Return the arguments, or else the routing key."""
        return ", ".join(f"{name}={value}" for name, value in self.arguments) or self.key


@dataclass(frozen=True, slots=True, kw_only=True)
class Names:
    """Builds the names of exchanges and queues."""

    exchange: str
    queue_type: QueueType
    single_active: bool
    partitions: int | None = None
    sources: dict[str, Source] = field(default_factory=dict, compare=False)
    """By group; shared with the copies for other numbers of partitions."""
    broker_retries: dict[str, bool] = field(default_factory=dict, compare=False)
    ordered: dict[str, bool] = field(default_factory=dict, compare=False)

    @property
    def prefix(self) -> str:
        """The start of Postroom's names; RabbitMQ reserves those that start with `amq.`."""
        return f"postroom.{self.exchange}" if self.exchange.startswith("amq.") else self.exchange

    def source(self, group: str) -> Source:
        """Return what a group reads."""
        return self.sources.get(group, _DEFAULT_SOURCE)

    def has_foreign_queue(self, group: str) -> bool:
        """Return whether the group's source names its queue."""
        return self.source(group).queue is not None

    def has_retry_queues(self, group: str) -> bool:
        """Return whether the group has a dead-letter queue, and a route from the delay queues."""
        return not self.has_foreign_queue(group) or self.broker_retries[group]

    def exchanges(self, group: str) -> list[str]:
        """Return the exchanges to which Postroom binds a group."""
        default = [] if self.has_foreign_queue(group) else [self.exchange]
        named = self.source(group).exchanges
        return [name for name in named if name not in DEFAULT_EXCHANGE] or default

    def needs_exchange(self, groups: Collection[str]) -> bool:
        """Return False if there are groups, and none of them receives from Postroom's exchange."""
        return not groups or any(self.exchange in self.exchanges(group) for group in groups)

    def bindings(self, group: str, topics: Sequence[str]) -> list[Binding]:
        """Return the bindings by which a group receives these topics."""
        given = self.source(group).exchanges
        bindings: list[Binding] = []
        for exchange in self.exchanges(group):
            keys = (given[exchange] or [""]) if given and isinstance(given, Mapping) else topics
            if isinstance(keys, Mapping):
                bindings.append(Binding(exchange, "", tuple(sorted(keys.items()))))
            else:
                bindings += (Binding(exchange, key) for key in keys)
        return bindings

    def queue(self, group: str, partition: int = 0) -> str:
        """Return the name of a group's queue, or of one partition's."""
        if self.partitions is None:
            return self.source(group).queue or f"{self.prefix}.{group}"
        return f"{self.router(group)}.{partition}"

    def partition_queues(self, group: str) -> list[str]:
        """Return the names of all queues from which a group consumes."""
        return [self.queue(group, number) for number in range(self.partitions or 1)]

    def router(self, group: str) -> str:
        """Return the name of the exchange that selects the partition."""
        return f"{self.prefix}.{group}.p{self.partitions}"

    def fallback(self, group: str) -> str:
        """Return the name of the router's alternate exchange."""
        return f"{self.router(group)}.fallback"

    def destination(self, group: str) -> str:
        """Return the name of the queue or router that a group's topics are bound to."""
        return self.queue(group) if self.partitions is None else self.router(group)

    def member_count(self, group: str) -> str:
        """Return the name of the queue on which each of a group's subscriptions is one consumer."""
        return self.queue(group) if self.partitions is None else f"{self.router(group)}.members"

    def members(self, group: str) -> str:
        """Return the name of the exchange on which a partitioned group's members announce."""
        return f"{self.prefix}.{group}.members"

    def member(self, group: str, member: str) -> str:
        """Return the name of the temporary queue from which a member reads announcements."""
        return f"{self.members(group)}.{member}"

    def moving(self, group: str) -> str:
        """Return the name of the marker exchange that exists while a group moves."""
        return f"{self.prefix}.{group}.moving"

    @property
    def partitioned(self) -> str:
        """A marker exchange that nothing reads; the `doctor` of 0.8 reports it if it is missing."""
        return f"{self.prefix}.partitioned"

    def dead(self, group: str) -> str:
        """Return the name of a group's dead-letter queue."""
        return f"{self.prefix}.{group}.dead"

    def dead_lock(self, group: str) -> str:
        """Return the name of the exclusive queue that a reader of the dead letters holds."""
        return f"{self.dead(group)[: _MAX_QUEUE_NAME - len('.lock')]}.lock"

    def queues(self, group: str) -> tuple[str, ...]:
        """Return the names of a group's queues, ending with its dead-letter queue."""
        return *self.partition_queues(group), self.dead(group)

    def allows(self, group: str) -> bool:
        """Return whether the group's queues have valid names, so that they can exist."""
        name = max(self.dead(group), self.member_count(group), key=len)
        try:
            commands.Queue.Declare(queue=name)
        except ValueError:
            return False
        return len(name.encode()) <= _MAX_QUEUE_NAME

    def gate(self, routes: Sequence[tuple[str, str]]) -> str:
        """Return the name of the gate exchange for these (destination, topic) bindings.

        The name is deterministic, so concurrent runs and a rerun after a crash share the gate.
        """
        return f"{self.prefix}.gate.{_digest(repr(sorted(routes)))}"

    def marker(self, group: str, binding: Binding | None) -> str:
        """Return the name of the marker exchange of a binding, or of a group; see `bindings`."""
        identity: tuple[object, ...] = (self.exchange, group, None)
        if binding is not None:
            identity = (self.exchange, group, binding.key, *binding.arguments)
            if binding.exchange != self.exchange:
                identity += (binding.exchange,)
        return f"postroom.{group[:64]}.bound.{_digest(repr(identity))}"

    def applying_marker(self, group: str) -> str:
        """Return the name of the marker that exists while a group is bound together with others."""
        return f"postroom.{group[:64]}.bound.{_digest(repr((self.exchange, group)))}"

    def prefetch_marker(self, group: str, partition: int, number: int) -> str:
        """Return the name of a marker that records a queue's prefetch; see `redeliveries`."""
        queue = self.queue(group, partition)
        return f"postroom.{group[:64]}.bound.{_digest(repr((queue, number)))}"

    def delay(self, level: int) -> str:
        """Return the name of the exchange and the queue of one level of the cascade."""
        return f"postroom.delay.{self.queue_type}.{level:02}"

    @property
    def delayed(self) -> str:
        """The exchange at the end of the cascade."""
        return f"postroom.delay.{self.queue_type}.end"


def delay_route(names: Names, group: str, delay: timedelta, partition: int = 0) -> tuple[str, str]:
    """Return the exchange and routing key that delay a copy by `delay`.

    The delay is rounded up to a multiple of `UNIT` and capped at `MAX_DELAY`.
    """
    units = max(1, min(-(-delay // UNIT), 2**LEVELS - 1))
    bits = ".".join(str(units >> level & 1) for level in reversed(range(LEVELS)))
    return names.delay(LEVELS - 1), f"{bits}.{delay_suffix(names.queue(group, partition))}"


def delay_suffix(queue: str) -> str:
    """Return the last word of the routing key of a delayed copy that returns to this queue."""
    return _digest(queue)


def _digest(text: str) -> str:
    """Hash arbitrary text to one word that is valid in a routing key or a name."""
    return sha256(text.encode()).hexdigest()[:32]


@dataclass(frozen=True, slots=True, kw_only=True)
class Declaration:
    """A topology part, and the AMQP method that creates it."""

    part: TopologyPart
    method: Frame
    temporary: bool = False
    """Whether it is temporary: needed only while the other parts are created."""
    last: bool = False
    """Whether it lets consumers subscribe, and so must wait until a group has moved."""
    if_missing: bool = False
    """Whether an existing part of this name is used, whatever its settings are."""
    binding: tuple[str, Binding] | None = None
    """The group and its binding, if that depends on the group's topics."""


def declarations(
    names: Names, groups: Mapping[str, Sequence[str]], *, version: tuple[int, int] = (0, 0)
) -> list[Declaration]:
    """Return the declarations that these groups and their topics need, in creation order.

    Raises ValueError for names that RabbitMQ does not accept.
    """
    exchanges = dict.fromkeys(name for group in groups for name in names.exchanges(group))
    wanted = [_foreign("exchange", name) for name in exchanges if name != names.exchange]
    if names.needs_exchange(groups):
        wanted.append(replace(_exchange(names.exchange, "direct"), if_missing=True))
    if any(map(names.has_retry_queues, groups)):
        wanted += map(_common, _cascade(names, version))
        wanted += map(_common, discard_route(names, version))
    for group in groups:
        declare = _foreign_group if names.has_foreign_queue(group) else _group
        wanted += declare(names, group, version)
    routes = [(group, each) for group in groups for each in names.bindings(group, groups[group])]
    gated = [(group, each.key) for group, each in routes if each.exchange == names.exchange]
    if len(groups) > 1 and gated:
        wanted += _gate(names, gated)
    return [*wanted, *(route(names, group, binding) for group, binding in routes)]


def route(names: Names, group: str, binding: Binding) -> Declaration:
    """Return the declaration of a group's binding."""
    bind = _binding if names.partitions is None else _bridge
    if len(binding.key.encode()) > 255:  # noqa: PLR2004 - one byte holds the length
        raise ValueError(f"the topic {binding.key[:40]!r}... has more than 255 bytes")
    declaration = bind(names.destination(group), binding.exchange, binding.key, binding.arguments)
    return replace(declaration, binding=(group, binding))


def unbinding(names: Names, group: str, binding: Binding) -> Frame:
    """Return the method that removes a group's binding."""
    to = names.destination(group)
    arguments: FieldTable = dict(binding.arguments)
    if names.partitions is None:
        return commands.Queue.Unbind(
            queue=to, exchange=binding.exchange, routing_key=binding.key, arguments=arguments
        )
    return commands.Exchange.Unbind(
        destination=to, source=binding.exchange, routing_key=binding.key, arguments=arguments
    )


def retry_route(names: Names, queue: str) -> Declaration:
    """Return the binding by which delayed copies return to a queue."""
    return _binding(queue, names.delayed, f"{'*.' * LEVELS}{delay_suffix(queue)}")


def lookup(kind: str, name: str) -> Frame:
    """Return the passive declaration of a queue or an exchange. Raises ValueError."""
    if kind == "queue":
        return commands.Queue.Declare(queue=name, passive=True)
    return commands.Exchange.Declare(exchange=name, passive=True)


def without_delivery_limit(declaration: Declaration) -> Declaration | None:
    """Return a queue as it is declared on RabbitMQ 3, or None if that is no different."""
    method = declaration.method
    if not isinstance(method, commands.Queue.Declare):
        return None
    arguments = dict(method.arguments or {})
    if arguments.pop(DELIVERY_LIMIT, None) is None:
        return None
    older = commands.Queue.Declare(queue=method.queue, durable=True, arguments=arguments)
    return replace(declaration, method=older)


def _gate(names: Names, routes: Sequence[tuple[str, str]]) -> Iterator[Declaration]:
    """Declare a gate, so that one binding per topic connects all of its queues atomically."""
    gate = names.gate([(names.destination(group), topic) for group, topic in routes])
    yield _temporary(_exchange(gate, "direct", durable=False))
    for group, topic in routes:
        yield _temporary(route(names, group, Binding(gate, topic)))
    for topic in dict.fromkeys(topic for _, topic in routes):
        yield _temporary(_bridge(gate, names.exchange, topic))


def _temporary(declaration: Declaration) -> Declaration:
    return replace(declaration, temporary=True)


def _common(declaration: Declaration) -> Declaration:
    return replace(declaration, part=replace(declaration.part, common=True))


def _foreign(kind: str, name: str) -> Declaration:
    part = TopologyPart(kind=kind, name=name, detail="used as it is", foreign=True)
    return Declaration(part=part, method=lookup(kind, name))


def _foreign_group(names: Names, group: str, version: tuple[int, int]) -> Iterator[Declaration]:
    queue = names.queue(group)
    if DEFAULT_EXCHANGE.intersection(names.source(group).exchanges):
        # Its producers usually declare it too, and RabbitMQ would refuse them for other arguments.
        part = TopologyPart(kind="queue", name=queue, detail="durable")
        method = commands.Queue.Declare(queue=queue, durable=True)
        yield Declaration(part=part, method=method, if_missing=True)
    elif names.exchanges(group):
        created = _queue(queue, names.queue_type, version, single_active=names.single_active)
        yield replace(created, if_missing=True)
    else:
        yield _foreign("queue", queue)
    if names.has_retry_queues(group):
        yield _queue(names.dead(group), names.queue_type, version)
        yield retry_route(names, queue)


def _group(names: Names, group: str, version: tuple[int, int]) -> Iterator[Declaration]:
    dead = names.dead(group)
    yield _queue(dead, names.queue_type, version)
    if names.partitions is not None:
        # First, because a search for the group's partitions starts with it.
        yield _exchange(names.members(group), "fanout")
    for queue in names.partition_queues(group):
        yield _queue(
            queue,
            names.queue_type,
            version,
            # Also keep what RabbitMQ itself dead-letters, as for a delivery limit or a policy.
            dead_letters=("", dead),
            single_active=names.single_active,
        )
        yield _common(retry_route(names, queue))
    if names.partitions is not None:
        yield from _router(names, group, names.partitions)
        yield replace(_queue(names.member_count(group), names.queue_type, version), last=True)


def _router(names: Names, group: str, partitions: int) -> Iterator[Declaration]:
    router, fallback = names.router(group), names.fallback(group)
    yield _exchange(fallback, "fanout", internal=True)
    yield _binding(names.queue(group), fallback, "")
    yield _exchange(router, "headers", internal=True, alternate=fallback)
    for lane in range(LANES):
        arguments = ((LANE.decode(), str(lane)),)
        yield _binding(names.queue(group, lane % partitions), router, "", arguments)
    # RabbitMQ deletes the marker with its last binding, when no partitioned group is left.
    yield _exchange(names.partitioned, "direct", internal=True, auto_delete=True)
    yield _bridge(names.members(group), names.partitioned, "")


def _cascade(names: Names, version: tuple[int, int]) -> Iterator[Declaration]:
    yield _exchange(names.delayed, "topic")
    below = names.delayed
    for level in range(LEVELS):
        here = names.delay(level)
        yield _exchange(here, "topic")
        yield _queue(
            here,
            names.queue_type,
            version,
            dead_letters=(below, None),
            ttl=UNIT * 2**level // timedelta(milliseconds=1),
        )
        before = "*." * (LEVELS - 1 - level)
        yield _binding(here, here, f"{before}1.#")
        yield _bridge(below, here, f"{before}0.#")
        below = here


def discard_route(names: Names, version: tuple[int, int]) -> Iterator[Declaration]:
    """Also route every delayed copy to a queue that drops it, so that none is unroutable.

    A quorum queue keeps a copy whose target is gone, and forwards nothing more once it has 32. The
    exchange is transient, because a starting server restores bindings one by one: if this route
    came first, the copies of an existing group would be lost.
    """
    if names.queue_type == "quorum":
        name = "postroom.delay.quorum.discard"
        yield _queue(name, names.queue_type, version, ttl=0)
        yield _exchange(name, "fanout", durable=False, internal=True)
        yield _binding(name, name, "")
        yield _bridge(name, names.delayed, "#")


def _exchange(
    name: str,
    kind: str,
    *,
    durable: bool = True,
    internal: bool = False,
    auto_delete: bool = False,
    alternate: str | None = None,
) -> Declaration:
    settings = {
        "durable": durable,
        "internal": internal,
        "auto-delete": auto_delete,
        f"alternate-exchange={alternate}": alternate,
    }
    detail = ", ".join([kind, *(setting for setting, on in settings.items() if on)])
    return Declaration(
        part=TopologyPart(kind="exchange", name=name, detail=detail),
        method=commands.Exchange.Declare(
            exchange=name,
            exchange_type=kind,
            durable=durable,
            internal=internal,
            auto_delete=auto_delete,
            arguments={"alternate-exchange": alternate} if alternate else {},
        ),
    )


def _queue(
    name: str,
    queue_type: QueueType,
    version: tuple[int, int],
    *,
    dead_letters: tuple[str, str | None] | None = None,
    single_active: bool = False,
    ttl: int | None = None,
) -> Declaration:
    arguments: dict[str, str | int | bool] = {"x-queue-type": queue_type}
    if single_active:
        arguments["x-single-active-consumer"] = True
    if ttl is not None:
        arguments["x-message-ttl"] = ttl
    if dead_letters is not None:
        arguments["x-dead-letter-exchange"] = dead_letters[0]
        if dead_letters[1] is not None:
            arguments["x-dead-letter-routing-key"] = dead_letters[1]
        if queue_type == "quorum":
            # Without these, a quorum queue drops a message before the target queue has it.
            arguments["x-dead-letter-strategy"] = "at-least-once"
            arguments["x-overflow"] = "reject-publish"
    if queue_type == "quorum" and version >= _NO_DELIVERY_LIMIT_FROM:
        # RabbitMQ 4 defaults to a delivery limit of 20, but a requeue is not a failure here.
        arguments[DELIVERY_LIMIT] = -1
    settings = ", ".join(f"{key}={value}" for key, value in arguments.items())
    return Declaration(
        part=TopologyPart(kind="queue", name=name, detail=f"durable, {settings}"),
        method=commands.Queue.Declare(queue=name, durable=True, arguments={**arguments}),
    )


def _binding(
    queue: str, exchange: str, routing_key: str, arguments: _Arguments = ()
) -> Declaration:
    detail = str(Binding(exchange, routing_key, arguments))
    return Declaration(
        part=TopologyPart(kind="binding", name=f"{exchange} -> {queue}", detail=detail),
        method=commands.Queue.Bind(
            queue=queue, exchange=exchange, routing_key=routing_key, arguments=dict(arguments)
        ),
    )


def _bridge(
    destination: str, source: str, routing_key: str, arguments: _Arguments = ()
) -> Declaration:
    detail = str(Binding(source, routing_key, arguments))
    return Declaration(
        part=TopologyPart(
            kind="binding", name=f"{source} -> exchange {destination}", detail=detail
        ),
        method=commands.Exchange.Bind(
            destination=destination,
            source=source,
            routing_key=routing_key,
            arguments=dict(arguments),
        ),
    )
