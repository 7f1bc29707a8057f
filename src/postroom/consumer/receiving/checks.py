"""Detect setup mistakes that lose or reorder messages; used at run time and by `doctor`."""

import asyncio
from collections.abc import Collection, Iterator
from dataclasses import replace
from datetime import timedelta
from functools import partial

from postroom._internal.cache import BoundedCache
from postroom._internal.patterns import is_misspelled_pattern, is_pattern, matches_pattern
from postroom.broker import Subscriber, UsesExisting, with_defaults
from postroom.consumer.derived import is_local, subscribes_to
from postroom.consumer.failures import warning
from postroom.consumer.options import ConsumerOptions
from postroom.consumer.receiving.groups import group_refusal, is_foreign
from postroom.consumer.records import Recorder
from postroom.consumer.topics import keyed_types
from postroom.consumer.versions import IgnoreStale
from postroom.diagnostics import Problem
from postroom.errors import BrokerUnavailable, SettingsError, StoreError, StoreUnavailable
from postroom.events.observers import Observers
from postroom.message import Message, declared_types
from postroom.policies.route import Routes
from postroom.store.gap_log import accepted_losses, is_accepted

_REBIND_SECONDS = 15.0


def unsupported_names(options: ConsumerOptions, broker: object) -> Iterator[Problem]:
    """Yield the patterns and the fields of `source` that would receive nothing on this broker."""
    source = options.source
    if not isinstance(broker, UsesExisting) and (ignored := source.other_than()):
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


async def refusals(
    options: ConsumerOptions, broker: object, accept_losses: Collection[str]
) -> list[Problem]:
    """Return why it must not subscribe. Raises BrokerUnavailable and StoreUnavailable."""
    found = [
        split_keys(options, broker),
        await _compacted(options, broker, accept_losses),
        await _forgotten_position(options, broker),
    ]
    return [replace(problem, refuses=True) for problem in found if problem]


async def _compacted(
    options: ConsumerOptions, broker: object, accept_losses: Collection[str]
) -> Problem | None:
    if isinstance(options.versions, IgnoreStale):
        return None
    topics = [topic for topic in options.topics if not is_accepted(topic, accept_losses)]
    if not (topics and (compacted := await with_defaults(broker).compacted(topics))):
        return None
    return Problem(
        problem=f"the broker compacts {', '.join(compacted)}: it keeps only the newest message of "
        "each key, and a consumer that was down misses the others",
        fix="set cleanup.policy=delete there or, if only a key's newest message matters, add "
        f"accept_losses = {list(compacted)} to [health] in the settings",
    )


async def _forgotten_position(options: ConsumerOptions, broker: object) -> Problem | None:
    store, driver = options.store, with_defaults(broker)
    if options.source.start != "latest":
        return None
    if not driver.forgets_positions:
        return None
    # The inbox first: a peer that starts meanwhile stores its position before any inbox row.
    try:
        inboxes = await store.inboxes(window=timedelta(days=1))
    except StoreError as error:
        if isinstance(error, StoreUnavailable):
            raise
        return None  # the mode `broker` works without a readable store
    if all(inbox.consumer != options.name for inbox in inboxes):
        return None
    if not (skipped := await driver.skipped_at_start(options.topics, group=options.group)):
        return None
    return Problem(
        problem="it has handled messages before, but the broker has no position for its group, "
        f'and start="latest" would skip {skipped} of the retained messages',
        fix="set the `start` of its Source to a time before it stopped, or to now to skip them",
    )


def _depends_on_topics(options: ConsumerOptions, broker: object) -> bool:
    """Return whether the types' own topics decide if a key keeps its order."""
    source, features = options.source, getattr(broker, "features", None)
    if features is None or features.ordered_across_topics or not features.ordered_by_key:
        return False
    # With a source, type names say nothing about topics.
    has_source = source.topics or source.queue or source.stream
    return not has_source and options.ordered and options.versions is None


def split_keys(options: ConsumerOptions, broker: object) -> Problem | None:
    """Return the problem if a default topic would reorder the keys of a field."""
    if not _depends_on_topics(options, broker):
        return None
    types = list(keyed_types(options.handlers, options.routes or Routes(), options.name))
    for derived in (kind for kind in types if not kind.explicit):
        related = [kind for kind in types if kind.key == derived.key]
        if any(kind.name != derived.name and kind.topic != derived.topic for kind in related):
            names = ", ".join(sorted({kind.name for kind in related}))
            topics = ", ".join(sorted({kind.topic for kind in related}))
            return Problem(
                problem=f"the types {names} have the key {derived.key!r}, but arrive on several "
                f"topics ({topics}), and this broker keeps a key's order only within a topic",
                fix="give the types one `topic` in their route or in @message. In a running "
                "system, pause the consumer first and follow docs/guides/changing.md#join-topics, "
                "or one topic's backlog overtakes another's. Only if the types' keys are "
                f"unrelated, name each type's current topic, as in topic={derived.topic!r}. If the "
                "order does not matter, give the consumer ordered=False",
            )
    return None


class SubscriptionChecks:
    """Reports each problem once per run of a consumer."""

    def __init__(
        self, options: ConsumerOptions, broker: Subscriber, observers: Observers, recorder: Recorder
    ) -> None:
        self._recorder = recorder
        self._options = options
        self._broker = broker
        self._observers = observers
        self._reported: set[Problem] = set()
        self._last_topics = BoundedCache[str, str]()
        """By key. An eviction can miss a warning."""
        self._watches_keys = len(options.topics) > 1 and _depends_on_topics(options, broker)

    async def before_subscribing(self) -> tuple[str, ...]:
        """Add missing topics to the group if permitted, and record them; return why some may lack.

        Raises SettingsError if the consumer would lose or reorder messages.
        """
        options = self._options
        try:
            refused = await refusals(options, self._broker, accepted_losses.get())
            if not (refused or self._recorder.has_started):
                problem = await group_refusal(options, self._broker)
                refused = [problem] if problem else []
        except StoreUnavailable as error:
            raise BrokerUnavailable(error.reason) from error  # pauses and subscribes again
        if refused:
            first = refused[0]
            raise SettingsError(f"consumer {options.name}: {first.problem}; {first.fix}")
        issues = list(unsupported_names(options, self._broker))
        broker = with_defaults(self._broker)
        issues += await broker.check_subscription(options.group, options.topics, repair=True)
        for issue in issues:
            self._warn(issue)
        try:
            # One that needs nothing from the broker may start beside another service's group.
            is_guest = is_local(options) and await is_foreign(options, self._broker)
            await self._recorder.start(owns_group=not is_guest)
        except StoreError as error:
            raise BrokerUnavailable(error.reason) from error
        return tuple(f"{issue.problem} ({issue.fix})" for issue in issues)

    async def keep_bound(self) -> None:
        """Bind again until cancelled: an exchange that its owner recreates loses its bindings.

        Raises BrokerUnavailable if one is missing.
        """
        options, broker = self._options, with_defaults(self._broker)
        if not options.source.exchanges:
            return
        check = partial(broker.check_subscription, options.group, options.topics)
        while True:
            await asyncio.sleep(_REBIND_SECONDS)
            for issue in await check(repair=False):
                if not issue.advisory:
                    self._warn(issue)
            await check(repair=True)

    def received(self, message: Message) -> None:
        """Warn if a key arrives on a default topic and another; the keys may be unrelated."""
        if not self._watches_keys or message.key is None:
            return
        topics = {self._last_topics.get(message.key, message.topic), message.topic}
        self._last_topics[message.key] = message.topic
        if len(topics) > 1 and message.topic == message.type:
            route = (self._options.routes or Routes()).of_type(message.type)
            if not (route and route.topic):
                self._watches_keys = False
                problem = (
                    f"one key arrived on the topics {' and '.join(sorted(topics))}, and this "
                    "broker keeps a key's order only within a topic"
                )
                fix = "if it is one aggregate, give its types one `topic` in their route"
                self._warn(Problem(problem=problem, fix=fix))

    def _warn(self, issue: Problem) -> None:
        if issue not in self._reported:
            self._reported.add(issue)
            self._observers.emit(warning(self._options.name, issue.problem, issue.fix))
