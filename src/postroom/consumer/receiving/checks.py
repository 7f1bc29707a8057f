"""Detect setup mistakes that lose or reorder messages; used at run time and by `doctor`."""

import asyncio
from collections import defaultdict
from collections.abc import Iterator
from functools import partial
from itertools import combinations

from postroom._internal.cache import BoundedCache
from postroom._internal.patterns import is_misspelled_pattern, is_pattern, matches_pattern
from postroom._observers import Observers
from postroom.broker import SourceReader, Subscriber
from postroom.consumer.derived import subscribes_to
from postroom.consumer.failures import warning
from postroom.consumer.options import ConsumerOptions
from postroom.consumer.topics import keyed_types
from postroom.diagnostics import Problem, SubscriptionChecker
from postroom.message import Message, declared_types
from postroom.route import Routes
from postroom.store import Query, Store

_REBIND_SECONDS = 15.0
_SAMPLE = 200
_ONE_TOPIC_FIX = (
    "send all types of an aggregate to one topic: set `topic` in their route or in @message. If "
    "they belong to different aggregates, set each one's current topic explicitly"
)


def unsupported_names(options: ConsumerOptions, broker: object) -> Iterator[Problem]:
    """Yield the patterns and the fields of `source` that would receive nothing on this broker."""
    source = options.source
    if not isinstance(broker, SourceReader) and (ignored := source.other_than()):
        yield Problem(
            problem=f"the broker {getattr(broker, 'name', '')} ignores Source({ignored[0]}=...)",
            fix="unless this is for development, set the URL of the broker that has it",
            advisory=True,
        )
    has_patterns = getattr(getattr(broker, "features", None), "topic_patterns", False)
    if not (has_patterns or source.queue or source.stream):
        for topic in filter(is_pattern, options.topics):
            yield Problem(
                problem=f"this broker cannot subscribe to the pattern {topic}, so nothing arrives",
                fix="name the topics with source=Source(topics=[...]); the pattern then selects "
                "among their types",
            )
    for name, _ in options.handlers.types():
        if is_misspelled_pattern(name) and not is_pattern(name):
            yield Problem(
                problem=f"the handler for {name} takes only a type with exactly that name",
                fix="in a pattern, write * for one word between dots, and # for any number",
            )
    for name, own_topic in options.handlers.types():
        if is_pattern(name) and own_topic is None and (missed := _missed_topics(options, name)):
            yield Problem(
                problem=f"the handler for {name} gets nothing from {', '.join(missed)}, where a "
                "route or a class sends such types",
                fix=f"name all of the consumer's topics, as in source=Source(topics={missed})",
                advisory=True,
            )


def _missed_topics(options: ConsumerOptions, pattern: str) -> list[str]:
    """Return the topics that have types of a handler's pattern, and that it does not subscribe to.

    Subscribing by itself would also bring those topics' other types and their history.
    """
    source = options.source
    if source.topics or source.queue or source.stream or source.exchanges:
        return []
    routes = options.routes or Routes()
    patterns = [pattern, *(glob for route in routes for glob in route.types)]
    # Examples stand for the types of a pattern; the first word lets *.placed meet shop.*.
    words = "x", pattern.partition(".")[0]
    examples = (name.replace("#", "*").replace("*", word) for name in patterns for word in words)
    class_topics = dict.fromkeys(examples, "")
    class_topics |= {kind.name: kind.topic for kind in declared_types().values()}
    topics = set()
    for name, class_topic in class_topics.items():
        route = routes.of_type(name) if matches_pattern(pattern, name) else None
        if route is None or route.destination or options.name in route.consumers:
            continue
        if route.uses_broker and route.broker == options.broker:
            topics.add(class_topic or route.topic)
    prefix = options.handlers.matcher.prefix
    return sorted(topic for topic in topics if topic and not subscribes_to(options, prefix + topic))


def split_keys(options: ConsumerOptions, broker: object) -> Iterator[Problem]:
    """Yield a problem if types that may share keys arrive on separately ordered topics."""
    source = options.source
    # With a source, type names say nothing about topics; `received` watches the deliveries.
    if _orders_across_topics(broker) or source.topics or source.queue or source.stream:
        return
    split: set[str] = set()
    for first, second in combinations(keyed_types(options.handlers, options.routes or Routes()), 2):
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
        """By key. An eviction can miss a warning."""
        has_one_source = options.source.queue or options.source.stream or len(options.topics) <= 1
        self._watching = not has_one_source and not _orders_across_topics(broker)

    async def before_subscribing(self) -> tuple[str, ...]:
        """Add missing topics to the group if permitted; return why some may still be missing."""
        options = self._options
        for issue in split_keys(options, self._broker):
            self._watching = False
            self._warn(issue)
        issues = list(unsupported_names(options, self._broker))
        if isinstance(broker := self._broker, SubscriptionChecker):
            issues += await broker.check_subscription(options.group, options.topics, repair=True)
        for issue in issues:
            self._warn(issue)
        return tuple(f"{issue.problem} ({issue.fix})" for issue in issues)

    async def keep_bound(self) -> None:
        """Bind again until cancelled: an exchange that its owner recreates loses its bindings.

        Raises BrokerUnavailable if one is missing.
        """
        options, broker = self._options, self._broker
        if not (options.source.exchanges and isinstance(broker, SubscriptionChecker)):
            return
        check = partial(broker.check_subscription, options.group, options.topics)
        while True:
            await asyncio.sleep(_REBIND_SECONDS)
            for issue in await check(repair=False):
                if not issue.advisory:
                    self._warn(issue)
            await check(repair=True)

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
