"""Predict what each consumer would do with the messages of a replay."""

from collections import Counter, defaultdict
from collections.abc import AsyncIterator, Collection, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import Literal, NamedTuple

from postroom import ids
from postroom.broker import ALL_TOPICS
from postroom.message import Message
from postroom.operations.groups import by_consumer, match_of_row, published_topic
from postroom.operations.sources import Database, Sources
from postroom.store import consumer_of

MAX_FORECAST = 10_000
"""How many messages a forecast covers, because it reads their payloads."""
_PAGE = 200
NO_INBOX = "its inbox was not found"
NO_SUBSCRIPTIONS = "its subscriptions are not known"
_MESSAGE_IDS = (ids.own, ids.native)
"""With these, the inbox id of a message from Postroom is its own id."""
_Verdict = Literal["run", "duplicate", "no_handler", "expired", "unknown"]
_Subscriptions = Mapping[str, Collection[str]]
"""The topics of each group in one broker."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ConsumerForecast:
    """What one consumer would do with the messages of a replay that are meant for it."""

    consumer: str
    run: int = 0
    """It would run a handler, because its inbox does not have the id."""
    duplicate: int = 0
    """It would drop them, because its inbox has the id."""
    no_handler: int = 0
    """It has no handler for their type; known only for a consumer that was passed in."""
    expired: int = 0
    """They would not reach it: the relay makes expired messages dead again."""
    unknown: int = 0
    reasons: Sequence[str] = ()
    """Why outcomes are unknown."""


class Replayed(NamedTuple):
    """A message that a replay would queue in this route."""

    route: str
    message: Message
    parked: bool = False


async def forecast(
    sources: Sources, messages: AsyncIterator[Replayed], limit: int
) -> Sequence[ConsumerForecast]:
    """Return the forecast for the first `limit` messages, and at most `MAX_FORECAST`."""
    forecaster = _Forecaster(sources, await sources.inboxes(), await sources.main.store.now())
    left = min(limit, MAX_FORECAST)
    page: list[Replayed] = []
    async for one in messages:
        page.append(one)
        left -= 1
        if not left:
            break
        if len(page) == _PAGE:
            await forecaster.add(page)
            page = []
    await forecaster.add(page)
    return forecaster.result()


class _Forecaster:
    def __init__(self, sources: Sources, homes: Mapping[str, Database], now: datetime) -> None:
        self._sources = sources
        self._postroom = sources.postroom
        self._named = {consumer.name: consumer for consumer in sources.consumers}
        self._topics = {consumer.name: consumer.topics for consumer in sources.consumers}
        self._inboxes = {name: home.store for name, home in homes.items() if not home.down}
        self._known = list(homes)
        self._now = now
        self._brokers: dict[str, _Subscriptions] = {}
        self._counts: dict[str, Counter[str]] = defaultdict(Counter)
        self._reasons: dict[str, set[str]] = defaultdict(set)

    async def add(self, page: Sequence[Replayed]) -> None:
        """Count the messages for each consumer that they concern, with one lookup for each."""
        concerned: dict[str, list[tuple[Replayed, bool | None]]] = defaultdict(list)
        for one in page:
            for name, receives in await self._recipients(one):
                concerned[name].append((one, receives))
        for name, own in concerned.items():
            wanted = list({one.message.id for one, _ in own})
            inbox = self._inboxes.get(name)
            absent = set(wanted if inbox is None else await inbox.unmarked(name, wanted))
            self._counts[name].update(
                self._verdict(name, one, handled=one.message.id not in absent, receives=receives)
                for one, receives in own
            )

    def result(self) -> Sequence[ConsumerForecast]:
        """Return the counts, by consumer."""
        return tuple(
            ConsumerForecast(consumer=name, reasons=tuple(sorted(self._reasons[name])), **counts)
            for name, counts in sorted(self._counts.items())
        )

    async def _recipients(self, one: Replayed) -> Collection[tuple[str, bool | None]]:
        """Return the consumers that it concerns, and whether each receives it; None if unknown."""
        if (consumer := consumer_of(one.route)) is not None:
            return [(consumer, True)]
        route = self._postroom.routes.named(one.route)
        broker = "" if route is None else route.broker
        if broker not in self._brokers:
            self._brokers[broker] = await self._subscriptions(broker)
        topic = published_topic(self._postroom, route, one.message.topic)
        found: dict[str, bool | None] = {
            group: True if topic in topics else None
            for group, topics in self._brokers[broker].items()
            if topic in topics or ALL_TOPICS in topics
        }
        for named in self._sources.consumers:
            if named.broker == broker:
                found[named.name] = topic in self._topics[named.name]
        return found.items()

    async def _subscriptions(self, name: str) -> _Subscriptions:
        """Return the broker's groups; if it cannot list them, any consumer may have subscribed."""
        exists = name in self._postroom.brokers
        if not exists or not (listed := await self._sources.queues(self._known, broker=name)):
            return dict.fromkeys(self._known, (ALL_TOPICS,))
        queues = by_consumer(self._postroom, listed[name])
        groups = {one.group for one in queues}
        topics = {g: {one.topic for one in queues if one.group == g} for g in groups}
        # A broker that lists topics may add a row for all of them, to count the dead letters.
        return {group: (own - {ALL_TOPICS}) or own for group, own in topics.items()}

    def _verdict(
        self, name: str, one: Replayed, *, handled: bool, receives: bool | None
    ) -> _Verdict:
        message, named = one.message, self._named.get(name)
        published = consumer_of(one.route) is None
        if message.expires_at is not None and message.expires_at <= self._now:
            return "expired"
        if handled:
            return "duplicate"
        route = self._postroom.routes.named(one.route)
        if receives is False or (named and match_of_row(named, route, message) is None):
            return "no_handler"
        doubts = {
            NO_INBOX: name not in self._inboxes,
            NO_SUBSCRIPTIONS: receives is None,
        }
        if named is not None:
            stale = named.versions and not one.parked and None not in (message.key, message.version)
            doubts["it skips a message if its key has reached a later version"] = bool(stale)
            doubts["it computes its own inbox ids"] = published and named.ids not in _MESSAGE_IDS
        reasons = {reason for reason, applies in doubts.items() if applies}
        self._reasons[name] |= reasons
        return "unknown" if reasons else "run"
