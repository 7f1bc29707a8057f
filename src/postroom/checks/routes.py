"""Check where routes publish."""

from collections.abc import AsyncIterator, Collection, Iterable, Sequence
from dataclasses import dataclass, replace
from itertools import zip_longest

from postroom.broker import APPLY, Broker, HasTopology, TopologyPart, UsesExisting
from postroom.checks.finding import CONSUMER_PATH, Finding
from postroom.consumer import Consumer
from postroom.message import Entry, State, declared_types
from postroom.policies.route import Route, Routes
from postroom.store import Query, Store

_ROWS_PER_STATE = 200
UNSENT = (State.READY, State.WAITING, State.HELD, State.SCHEDULED)
_Topics = set[tuple[str, str]]
"""Pairs of a message type and its topic."""


@dataclass(frozen=True, slots=True)
class RoutePart:
    """An exchange, queue, stream or topic that a route publishes to."""

    route: Route
    part: TopologyPart
    is_assumed: bool
    """Whether only a message class leads to it, which the service may never put."""


async def unsent_rows(
    store: Store, routes: Iterable[Route], states: Sequence[State] = UNSENT
) -> list[Entry]:
    """Return a sample of the rows that these routes have yet to publish, without payloads."""
    rows = []
    for route in routes:
        for state in states if route.uses_broker else ():
            query = Query(states=[state], route=route.name)
            for row in await store.find(query, limit=_ROWS_PER_STATE):
                message = replace(row.message, payload=b"")
                rows.append(replace(row, message=message))
    return rows


@dataclass(frozen=True, slots=True, kw_only=True)
class RouteCheck:
    """Inspects the destinations of the types and topics that a service is known to publish."""

    routes: Routes
    rows: Sequence[Entry]
    consumers: Sequence[Consumer]
    outboxes: Collection[str]
    """The names with which the topics of a `per_outbox` route begin."""

    async def parts(self, name: str, broker: Broker) -> AsyncIterator[RoutePart]:
        """Yield the parts that the broker's routes publish to. Raises BrokerUnavailable."""
        if not isinstance(broker, UsesExisting):
            return
        for route in self.routes:
            # A connector publishes an external route, with its own settings.
            if route.broker != name or not route.uses_broker or route.external:
                continue
            known = self._known_topics(route)
            assumed = self._assumed_topics(route) - known
            seen = set()
            for topics in (known, assumed) if assumed else (known,):
                is_assumed = topics is assumed
                for part in await self._inspect(broker, route, topics):
                    is_unused = is_assumed and part.state != "found" and not route.destination
                    if part not in seen and not is_unused:
                        seen.add(part)
                        yield RoutePart(route, part, is_assumed)

    def _known_topics(self, route: Route) -> _Topics:
        """Return those of its rows, and those that the route itself names."""
        messages = [row.message for row in self.rows if row.route == route.name]
        topics = {(message.type, message.topic) for message in messages}
        types_with_rows = {message.type for message in messages}
        own_topics = {declared.name: declared.topic for declared in declared_types().values()}
        for name in set(route.types) - types_with_rows:
            if set(name).isdisjoint("*?[") and self.routes.of_type(name) is route:
                topics.add((name, own_topics.get(name) or route.topic or name))
        needs_type = "{type}" in route.destination.name_for("{type}", "")
        if route.topic and not needs_type:
            topics.add((route.topic, route.topic))
        return topics

    def _assumed_topics(self, route: Route) -> _Topics:
        """Return those of the loaded classes, except for types that are read from others."""
        consumed = {topic for consumer in self.consumers for topic in consumer.source.topics}
        if not route.destination:  # a service may both read and write a Kafka topic
            consumed -= {declared.topic for declared in declared_types().values()}
        topics = {
            (declared.name, declared.topic or route.topic or declared.name)
            for declared in declared_types().values()
            if self.routes.of_type(declared.name) is route
        }
        return {(name, topic) for name, topic in topics if topic not in consumed}

    async def _inspect(
        self, broker: UsesExisting, route: Route, topics: _Topics
    ) -> list[TopologyPart]:
        prefixes = [f"{outbox}." for outbox in self.outboxes] if route.per_outbox else [""]
        by_type: dict[str, list[tuple[str, str]]] = {}
        for name, topic in sorted(topics):
            by_type.setdefault(name, []).extend((name, prefix + topic) for prefix in prefixes)
        # One call takes one topic for each type.
        calls = [dict(filter(None, pairs)) for pairs in zip_longest(*by_type.values())]
        parts: list[TopologyPart] = []
        for topic_by_type in calls or [{}]:
            parts += await broker.inspect_route(route.destination, topic_by_type)
        return parts

    async def findings(self, name: str, broker: Broker) -> AsyncIterator[Finding]:
        """Yield what is missing or risky, and what could not be checked."""
        inspected = set()
        async for route_part in self.parts(name, broker):
            inspected.add(route_part.route.name)
            if finding := _finding(route_part):
                yield finding
        for route in self.routes if isinstance(broker, UsesExisting) else ():
            if route.broker == name and route.destination and route.name not in inspected:
                yield Finding(
                    about=f"route {route.name}",
                    problem="its destination was not checked, because none of its types is known",
                    fix="pass --app MODULE:NAME, or list the types in the route",
                    severity="note",
                )


def _finding(route_part: RoutePart) -> Finding | None:
    route, part = route_part.route, route_part.part
    about, title = f"route {route.name}", f"{part.kind} {part.name}"
    if part.state == "missing":
        fix = "correct the route, or have its owner create it"
        # Without a destination, the topic may be one that a consumer's deployment creates.
        return Finding(
            about=about,
            problem=f"the {title} does not exist, so messages for it cannot be sent",
            fix=fix if route.destination else f"{fix}; {APPLY}",
            severity="problem" if route.destination and not route_part.is_assumed else "warning",
        )
    if part.warning:
        return Finding(about=about, problem=f"{title}: {part.warning}", severity="warning")
    if part.state == "unknown":
        return Finding(about=about, problem=f"the {title} could not be checked", severity="note")
    return None


async def own_topology(
    name: str, broker: Broker, routes_in_use: Iterable[Route]
) -> AsyncIterator[Finding]:
    """Yield what ordinary routes lack; beside a route with a destination, `ping` ignores that."""
    routes = [route for route in routes_in_use if route.broker == name and route.uses_broker]
    ordinary = [route.name for route in routes if not route.destination]
    if not isinstance(broker, HasTopology) or len(ordinary) in {0, len(routes)}:
        return
    for part in await broker.inspect_topology({}):
        if part.state == "missing":
            yield Finding(
                about=f"route {', '.join(ordinary)}",
                problem=f"the {part.kind} {part.name} does not exist",
                fix="unless the broker's URL has declare=true, create it",
                command=("topology", CONSUMER_PATH, "--apply"),
                severity="warning",
            )
