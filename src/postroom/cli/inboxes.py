"""Report on consumers and the messages stored in their inboxes."""

from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Any

from rich.console import RenderableType

from postroom._redact import redacted
from postroom.app import Postroom
from postroom.cli.exit_codes import CommandFailed, Exit
from postroom.cli.output import age, counted, made_table, say
from postroom.cli.reasons import waiting_because
from postroom.consumer import Consumer
from postroom.message import State
from postroom.settings import suggestion
from postroom.status import Stats
from postroom.store import Query, Store, consumer_of, inbox_route

_ELSEWHERE = "if that is in a database of its own, POSTROOM_STORE=... names it"


@dataclass(frozen=True, slots=True, kw_only=True)
class InboxSeen:
    """A snapshot of one consumer's inbox."""

    consumer: str
    stats: Stats
    reasons: Sequence[str] = ()
    """Why messages are waiting for a retry or for a handler."""

    def count(self, *states: State) -> int:
        """Return how many messages it has stored in these states."""
        counts = self.stats.counts.get(inbox_route(self.consumer), {})
        return sum(counts.get(state, 0) for state in states)

    @property
    def stored(self) -> int:
        """The number of stored messages that are still to be handled."""
        return self.count(State.READY, State.WAITING, State.HELD, State.SCHEDULED)

    @property
    def oldest_at(self) -> datetime | None:
        """When the oldest unhandled message was stored."""
        return self.stats.oldest_unsent_at.get(inbox_route(self.consumer))

    @property
    def running(self) -> int:
        """The number of live processes that serve its stored messages."""
        return len(self._processes(paused=False))

    def problems(self, now: datetime, max_age: timedelta) -> list[str]:
        """Return the problems that need attention, as sentences."""
        name, found = self.consumer, []
        if dead := self.count(State.DEAD):
            found.append(f"consumer {name}: {dead} dead (postroom dead list --from {name})")
        if self.stored and not self.running:
            are = f"{counted(self.stored, 'message')} {'are' if self.stored > 1 else 'is'}"
            found.append(f"{are} stored for consumer {name} and nobody runs it")
        found += [f"consumer {name}: messages wait, because {reason}" for reason in self.reasons]
        if self.oldest_at and now - self.oldest_at > max_age:
            waits = age(self.oldest_at, now)
            found.append(f"consumer {name}: the oldest stored message waits for {waits}")
        if self._processes(paused=True):
            found.append(f"consumer {name}: paused, something that it needs is away (see its log)")
        return found

    def document(self, now: datetime) -> dict[str, Any]:
        """Return the snapshot as a JSON document."""
        return {
            **{state.value: self.count(state) for state in State},
            "oldest_at": self.oldest_at,
            "oldest_seconds": None
            if not self.oldest_at
            else (now - self.oldest_at).total_seconds(),
            "running": self.running,
            "handled_ids": self.stats.inbox.get(self.consumer, 0),
        }

    def _processes(self, *, paused: bool) -> list[str]:
        route = inbox_route(self.consumer)
        return [
            one.name
            for one in self.stats.relays
            if one.alive and route in (one.paused_routes if paused else one.routes)
        ]


async def inboxes_seen(
    postroom: Postroom, stats: Stats, consumers: Iterable[Consumer] = ()
) -> Sequence[InboxSeen]:
    """Return a snapshot of each inbox in this database, and of `consumers` in their own stores."""
    found = {name: await _seen(postroom.store, stats, name) for name in known_in(stats)}
    for one in consumers:
        if isinstance(one.store, Store):
            found[one.name] = await _seen(one.store, await one.store.stats(), one.name)
    return [found[name] for name in sorted(found)]


async def require_inbox(
    postroom: Postroom, consumer: str, groups: Collection[str] | None = None
) -> None:
    """Fail if the consumer is neither in this database nor among the brokers' `groups`.

    If only a broker has it, print a note that its inbox is in another database and is not shown.
    """
    if await postroom.desk.find(Query(route=inbox_route(consumer)), limit=1):
        return
    known = known_in(await postroom.desk.stats())
    if consumer in known:
        return
    store = redacted(postroom.settings.store)
    if consumer in (groups or ()):
        say(f"note: {store} has no inbox of {consumer}; {_ELSEWHERE}")
        return
    near = {*known, *(groups or ())}
    who = f"{store} knows no" if groups is None else f"neither {store} nor a broker knows a"
    raise CommandFailed(
        Exit.NOT_FOUND,
        f"{who} consumer {consumer!r}",
        cure=f"{_ELSEWHERE}; {suggestion(consumer, near)}" if near else _ELSEWHERE,
    )


def inbox_table(inboxes: Sequence[InboxSeen], now: datetime) -> RenderableType:
    """Return the inboxes as a table."""
    states = (State.READY, State.WAITING, State.HELD, State.DEAD)
    rows = [
        (
            one.consumer,
            *(one.count(state) for state in states),
            age(one.oldest_at, now),
            one.running,
            one.stats.inbox.get(one.consumer, 0),
        )
        for one in inboxes
    ]
    return made_table(("consumer", *states, "oldest", "running", "handled ids"), rows)


def known_in(stats: Stats) -> Sequence[str]:
    """Return the consumers that have inbox ids, stored messages or a heartbeat in a database."""
    routes = {*stats.counts, *(route for relay in stats.relays for route in relay.routes)}
    stored = {name for name in map(consumer_of, routes) if name is not None}
    return sorted({*stats.inbox, *stored})


async def _seen(store: Store, stats: Stats, consumer: str) -> InboxSeen:
    # Waiting for an earlier version blocks nothing and resolves itself, so it is not a problem yet.
    # Nor is a first failure, which is what retries are for.
    reasons = await waiting_because(
        store, stats, inbox_route(consumer), lambda one: one.blocks and one.attempts != 1
    )
    return InboxSeen(consumer=consumer, stats=stats, reasons=reasons)
