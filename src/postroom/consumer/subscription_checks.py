"""Warn of a subscription that misses messages, or receives a key out of order."""

from collections import defaultdict
from collections.abc import Iterator
from itertools import combinations

from postroom.broker import Subscriber
from postroom.consumer.declaration import Declaration
from postroom.consumer.remembered import Remembered
from postroom.diagnostics import Problem, SubscriptionChecker
from postroom.events import Warned
from postroom.message import Message
from postroom.observers import Observers
from postroom.route import Routes
from postroom.store import Query, Store

_SAMPLE = 200
_ONE_TOPIC = (
    "send all types of an aggregate to one topic: set `topic` in their route or in @message. If "
    "they belong to different aggregates, set each one's present topic explicitly"
)


def split_keys(declared: Declaration, broker: object) -> Iterator[Problem]:
    """Yield a problem if types that may share keys arrive on separately ordered topics."""
    if _orders_across_topics(broker):
        return
    split: set[str] = set()
    for one, other in combinations(declared.handlers.keyed(declared.routes or Routes()), 2):
        # Explicit topics count as separate aggregates, unless they share a key field other than
        # `id`.
        related = not (one.explicit and other.explicit) or one.key == other.key != "id"
        if related and one.topic != other.topic:
            split |= {one.topic, other.topic}
    if split:
        yield _out_of_order("keyed types arrive", split)


async def split_keys_in_outbox(declared: Declaration, broker: object) -> Problem | None:
    """Look for one key on two topics in a sample of the outbox, for keys that `put` was given."""
    store, routes = declared.store, declared.routes or Routes()
    if _orders_across_topics(broker) or len(declared.topics) <= 1 or not isinstance(store, Store):
        return None
    topics_of: defaultdict[str, set[str]] = defaultdict(set)
    by_default: set[str] = set()
    for entry in await store.find(Query(), limit=_SAMPLE):
        message = entry.message
        if message.key is not None and message.topic in declared.topics:
            topics_of[message.key].add(message.topic)
            route = routes.of_type(message.type)
            if message.topic == message.type and not (route and route.topic):
                by_default.add(message.topic)
    for topics in topics_of.values():
        if len(topics) > 1 and topics & by_default:
            return _out_of_order("one key is sent", topics)
    return None


class SubscriptionChecks:
    """Reports each problem once per run of a consumer."""

    def __init__(self, declared: Declaration, broker: Subscriber, observers: Observers) -> None:
        self._declared = declared
        self._broker = broker
        self._observers = observers
        self._reported: set[Problem] = set()
        self._topic_of = Remembered[str, str]()
        self._watching = len(declared.topics) > 1 and not _orders_across_topics(broker)

    async def before_subscribing(self) -> tuple[str, ...]:
        """Add missing topics to the group if permitted; return why some may still be missing."""
        declared = self._declared
        for one in split_keys(declared, self._broker):
            self._watching = False
            self._warn(one)
        if not isinstance(self._broker, SubscriptionChecker):
            return ()
        found = await self._broker.check_subscription(declared.name, declared.topics, repair=True)
        for one in found:
            self._warn(one)
        return tuple(f"{one.problem} ({one.fix})" for one in found)

    def received(self, message: Message) -> None:
        """Warn if a key arrives on two topics; keys passed to `put` are only visible here."""
        if self._watching and message.key is not None:
            earlier = self._topic_of.get(message.key, message.topic)
            self._topic_of[message.key] = message.topic
            if earlier != message.topic:
                self._watching = False
                self._warn(_out_of_order("one key arrived", {earlier, message.topic}))

    def _warn(self, found: Problem) -> None:
        if found not in self._reported:
            self._reported.add(found)
            about = f"consumer {self._declared.name}"
            self._observers.emit(Warned(about=about, problem=found.problem, cure=found.fix))


def _out_of_order(what: str, topics: set[str]) -> Problem:
    problem = (
        f"{what} on several topics ({', '.join(sorted(topics))}), and this broker keeps the order "
        "of a key only within a topic"
    )
    return Problem(problem=problem, fix=_ONE_TOPIC)


def _orders_across_topics(broker: object) -> bool:
    return getattr(getattr(broker, "features", None), "ordered_across_topics", True)
