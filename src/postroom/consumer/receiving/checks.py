"""Detect setup mistakes that lose or reorder messages; used at run time and by `doctor`."""

from collections import defaultdict
from collections.abc import Iterator
from itertools import combinations

from postroom._internal.cache import BoundedCache
from postroom._internal.observers import Observers
from postroom.broker import Subscriber
from postroom.consumer.failures import warning
from postroom.consumer.options import ConsumerOptions
from postroom.diagnostics import Problem, SubscriptionChecker
from postroom.message import Message
from postroom.route import Routes
from postroom.store import Query, Store

_SAMPLE = 200
_ONE_TOPIC_FIX = (
    "send all types of an aggregate to one topic: set `topic` in their route or in @message. If "
    "they belong to different aggregates, set each one's current topic explicitly"
)


def split_keys(options: ConsumerOptions, broker: object) -> Iterator[Problem]:
    """Yield a problem if types that may share keys arrive on separately ordered topics."""
    if _orders_across_topics(broker):
        return
    split: set[str] = set()
    for first, second in combinations(options.handlers.keyed(options.routes or Routes()), 2):
        # Explicit topics count as separate aggregates, unless they share a key field other than
        # `id`.
        related = not (first.explicit and second.explicit) or first.key == second.key != "id"
        if related and first.topic != second.topic:
            split |= {first.topic, second.topic}
    if split:
        yield _out_of_order("keyed types arrive", split)


async def split_keys_in_outbox(options: ConsumerOptions, broker: object) -> Problem | None:
    """Look for one key on two topics in a sample of the outbox, for keys that `put` was given."""
    store = options.store
    routes = options.routes or Routes()
    if _orders_across_topics(broker) or len(options.topics) <= 1 or not isinstance(store, Store):
        return None
    topics_of: defaultdict[str, set[str]] = defaultdict(set)
    by_default: set[str] = set()
    for entry in await store.find(Query(), limit=_SAMPLE):
        message = entry.message
        if message.key is not None and message.topic in options.topics:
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

    def __init__(self, options: ConsumerOptions, broker: Subscriber, observers: Observers) -> None:
        self._options = options
        self._broker = broker
        self._observers = observers
        self._reported: set[Problem] = set()
        self._topic_of = BoundedCache[str, str]()
        self._watching = len(options.topics) > 1 and not _orders_across_topics(broker)

    async def before_subscribing(self) -> tuple[str, ...]:
        """Add missing topics to the group if permitted; return why some may still be missing."""
        options = self._options
        for issue in split_keys(options, self._broker):
            self._watching = False
            self._warn(issue)
        if not isinstance(self._broker, SubscriptionChecker):
            return ()
        issues = await self._broker.check_subscription(options.group, options.topics, repair=True)
        for issue in issues:
            self._warn(issue)
        return tuple(f"{issue.problem} ({issue.fix})" for issue in issues)

    def received(self, message: Message) -> None:
        """Warn if a key arrives on two topics; keys passed to `put` are only visible here."""
        if self._watching and message.key is not None:
            earlier = self._topic_of.get(message.key, message.topic)
            self._topic_of[message.key] = message.topic
            if earlier != message.topic:
                self._watching = False
                self._warn(_out_of_order("one key arrived", {earlier, message.topic}))

    def _warn(self, issue: Problem) -> None:
        if issue not in self._reported:
            self._reported.add(issue)
            self._observers.emit(warning(self._options.name, issue.problem, issue.fix))


def _out_of_order(what: str, topics: set[str]) -> Problem:
    problem = (
        f"{what} on several topics ({', '.join(sorted(topics))}), and this broker keeps the order "
        "of a key only within a topic"
    )
    return Problem(problem=problem, fix=_ONE_TOPIC_FIX)


def _orders_across_topics(broker: object) -> bool:
    return getattr(getattr(broker, "features", None), "ordered_across_topics", True)
