"""Collect the data for `status`, find problems in it, and render it as JSON or text."""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from typing import Any

from rich.console import Group, RenderableType
from rich.text import Text

from postroom._clock import span
from postroom._redact import redacted
from postroom.app import Postroom
from postroom.cli.inboxes import InboxSeen, inbox_table, inboxes_seen, known_in
from postroom.cli.output import age, counted, made_table, printable
from postroom.cli.queues import BrokerSeen, brokers_seen, queue_table, told
from postroom.cli.reasons import waiting_because
from postroom.consumer import Consumer
from postroom.doctor import Finding
from postroom.lane import LANES
from postroom.message import State
from postroom.route import DEFAULT_BROKER
from postroom.status import RelayStatus, Stats
from postroom.store import consumer_of

_UNSENT_AGE = timedelta(minutes=5)
_QUEUED_AGE = timedelta(minutes=15)
_UNSENT = (State.READY, State.WAITING, State.HELD)


@dataclass(frozen=True, slots=True, kw_only=True)
class Overview:
    """A snapshot of the store, the relays, the consumers and the brokers."""

    at: datetime
    store: str
    brokers: Sequence[BrokerSeen]
    """The brokers, with the default one first."""
    stats: Stats
    routes: frozenset[str]
    """The names of the configured routes."""
    inboxes: Sequence[InboxSeen] = ()
    refusals: Mapping[str, Sequence[str]] = field(default_factory=dict)
    """Why messages are waiting for a retry, by route."""
    apart: Sequence[Finding] = ()
    """Consumers whose transactions are not in the database of their store."""
    warnings: Sequence[str] = ()
    """Shown like problems, but `--check` does not fail for them."""

    def problems(self, max_age: timedelta | None = None) -> list[str]:
        """Return the problems that need attention, as sentences.

        Without `max_age`, queues are allowed a higher age than the outbox, because consumers retry
        after a delay.
        """
        unsent, queued = (max_age, max_age) if max_age is not None else (_UNSENT_AGE, _QUEUED_AGE)
        found = [*self._outbox_problems(unsent), *map(told, self.apart)]
        for inbox in self.inboxes:
            found += inbox.problems(self.at, queued)
        if self.stats.blocked_keys and any(
            State.DEAD in each for each in self.stats.counts.values()
        ):
            found.append(f"{counted(self.stats.blocked_keys, 'blocked key')} (postroom held list)")
        for broker in self.brokers:
            found += broker.problems(self.at, queued)
        return found

    def _outbox_problems(self, max_age: timedelta) -> list[str]:
        found = []
        for route, counts in sorted(self.outbox.items()):
            if dead := counts.get(State.DEAD, 0):
                found.append(f"route {route}: {dead} dead (postroom dead list --route {route})")
            refused = self.refusals.get(route, ())
            found += [f"route {route}: messages wait, because {reason}" for reason in refused]
            oldest = self.stats.oldest_unsent_at.get(route)
            if oldest and self.at - oldest > max_age:
                found.append(f"route {route}: the oldest unsent message waits for {age(oldest)}")
        alive = [relay for relay in self.relays if relay.alive]
        unsent = sum(unserved(self.stats, ()).values())
        if unsent and not alive:
            found.append(f"{unsent} unsent and no relay alive (postroom relay)")
        elif self.relays and not alive:
            # A clean stop removes the heartbeat, so this relay was killed or lost the database.
            last = max(self.relays, key=lambda relay: relay.seen_at)
            found.append(
                f"relay {last.name}: gone for {age(last.seen_at, self.at)} without having stopped, "
                "and no other is alive (postroom relay)"
            )
        served = {route for relay in alive for route in relay.routes} if alive else self.routes
        found += told_unserved(unserved(self.stats, served))
        paused = sorted({route for relay in alive for route in relay.paused_routes})
        found += [
            f"route {route}: paused, its broker cannot be reached or used" for route in paused
        ]
        return found

    @property
    def outbox(self) -> Mapping[str, Mapping[State, int]]:
        """Outbox counts by route and state, excluding consumers' stored messages."""
        counts = self.stats.counts
        return {route: counts[route] for route in counts if consumer_of(route) is None}

    @property
    def relays(self) -> Sequence[RelayStatus]:
        """The relays that publish, excluding those that only serve a consumer's inbox."""
        return [
            one
            for one in self.stats.relays
            if not one.routes or any(consumer_of(route) is None for route in one.routes)
        ]

    @property
    def dead(self) -> int:
        """Dead messages of the outbox."""
        return sum(counts.get(State.DEAD, 0) for counts in self.outbox.values())

    @property
    def unsent(self) -> int:
        """Messages that are ready, waiting or held."""
        return sum(counts.get(state, 0) for counts in self.outbox.values() for state in _UNSENT)


def unserved(stats: Stats, served: Collection[str]) -> Mapping[str, int]:
    """Return the number of unsent messages for each route that is not in `served`.

    Consumers' stored messages are excluded. Scheduled messages are included, because no relay will
    send them when they are due.
    """
    found = {
        route: sum(counts.get(state, 0) for state in (*_UNSENT, State.SCHEDULED))
        for route, counts in sorted(stats.counts.items())
        if route not in served and consumer_of(route) is None
    }
    return {route: count for route, count in found.items() if count}


def told_unserved(found: Mapping[str, int]) -> list[str]:
    """Return the result of `unserved` as sentences."""
    return [
        f"no relay serves route {route}: {count} unsent row{'s' if count > 1 else ''} "
        "(is it in the settings of the relays?)"
        for route, count in found.items()
    ]


async def overview(
    postroom: Postroom, consumers: Sequence[Consumer] = (), apart: Sequence[Finding] = ()
) -> Overview:
    """Inspect the store, the brokers and these consumers; an unreachable broker is not an error."""
    stats = await postroom.desk.stats()
    postroom.know([*known_in(stats), *(one.name for one in consumers)])
    brokers = await brokers_seen(postroom, consumers)
    return Overview(
        at=datetime.now(UTC),
        store=redacted(postroom.settings.store),
        brokers=brokers,
        stats=stats,
        routes=frozenset(route.name for route in postroom.routes),
        inboxes=await inboxes_seen(postroom, stats, consumers),
        refusals={
            route: await waiting_because(postroom.store, stats, route, lambda _: True)
            for route in stats.counts
            if consumer_of(route) is None
        },
        apart=apart,
        warnings=[told(found)] if (found := postroom.implicit_broker()) else [],
    )


def as_document(seen: Overview, problems: Sequence[str]) -> dict[str, Any]:
    """Return the overview as a JSON document."""
    stats = seen.stats
    return {
        "at": seen.at,
        "store": {"address": seen.store, "schema_version": stats.schema_version},
        "outbox": {
            "unsent": seen.unsent,
            "dead": seen.dead,
            "blocked_keys": stats.blocked_keys,
            "routes": {route: _route(seen, route) for route in sorted(seen.outbox)},
        },
        "relays": [
            {
                "name": relay.name,
                "alive": relay.alive,
                "lanes": relay.lanes,
                "seen_at": relay.seen_at,
                "routes": list(relay.routes),
                "paused_routes": list(relay.paused_routes),
            }
            for relay in seen.relays
        ],
        "consumers": {one.consumer: one.document(seen.at) for one in seen.inboxes},
        "broker": seen.brokers[0].document(),
        "brokers": {broker.name: broker.document() for broker in seen.brokers[1:]},
        "problems": list(problems),
        "warnings": list(seen.warnings),
        "notes": [broker.unseen for broker in seen.brokers if broker.unseen],
    }


def as_screen(seen: Overview, problems: Sequence[str]) -> RenderableType:
    """Render the overview for the terminal."""
    stats = seen.stats
    parts: list[RenderableType] = [
        Text(f"store   {seen.store}, schema version {stats.schema_version}"),
        *(_broker_line(broker) for broker in seen.brokers),
        Text(),
        _outbox_table(seen),
        Text(),
    ]
    if seen.relays:
        parts += [_relay_table(seen), Text()]
    if seen.inboxes:
        parts += [inbox_table(seen.inboxes, seen.at), Text()]
    if queues := [queue for broker in seen.brokers for queue in broker.queues or ()]:
        parts += [queue_table(queues), Text()]
    problems = [*problems, *(f"warning: {each}" for each in seen.warnings)]
    parts += [Text(printable(f"! {problem}", kept=""), style="yellow") for problem in problems]
    unseen = [broker.unseen for broker in seen.brokers if broker.unseen]
    if not problems:
        where = " in what is seen here" if unseen else ""
        parts.append(Text(f"nothing to worry about{where}", style="green"))
    parts += [Text(printable(f"note: {each}", kept="")) for each in unseen]
    return Group(*parts)


def _broker_line(seen: BrokerSeen) -> Text:
    name = "" if seen.name == DEFAULT_BROKER else f" ({seen.name})"
    state = "" if seen.error is None else ": not ready" if seen.answers else ": away"
    return Text(f"broker  {seen.address}{name}{state}")


def _route(seen: Overview, route: str) -> dict[str, Any]:
    counts = seen.stats.counts.get(route, {})
    oldest = seen.stats.oldest_unsent_at.get(route)
    return {
        **{state.value: counts.get(state, 0) for state in State},
        "oldest_unsent_at": oldest,
        "oldest_unsent_seconds": None if oldest is None else (seen.at - oldest).total_seconds(),
    }


def _outbox_table(seen: Overview) -> RenderableType:
    if not seen.outbox:
        return Text("the outbox is empty")
    rows = []
    for route, counts in sorted(seen.outbox.items()):
        oldest = age(seen.stats.oldest_unsent_at.get(route), seen.at)
        rows.append((route, *(counts.get(state, 0) for state in State), oldest))
    return made_table(("route", *(state.value for state in State), "oldest unsent"), rows)


def _relay_table(seen: Overview) -> RenderableType:
    rows = [
        (
            relay.name,
            "alive" if relay.alive else "gone",
            relay.lanes,
            f"{span(seen.at - relay.seen_at)} ago",
            ", ".join(relay.routes),
            ", ".join(relay.paused_routes),
        )
        for relay in seen.relays
    ]
    return made_table(
        ("relay", "state", f"lanes of {LANES} a route", "seen", "routes", "paused"), rows
    )
