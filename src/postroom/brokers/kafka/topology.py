"""Define and create the Kafka topology: the topics, and the dead-letter topics of groups.

A dead-letter topic has one partition and unlimited retention; that of `billing@acme` is
`billing.acme.dead`. Its size limit is 64 KiB above Kafka's default, or the highest limit of the
consumed topics if that is higher. A consumer in `store-first` mode needs the topic too if the
database refuses a message's row. In `broker` mode, the log and `doctor` warn while the topic is
missing.
"""

import asyncio
import time
from collections.abc import Collection, Iterable, Mapping, Sequence

from confluent_kafka import KafkaError

from postroom.broker import APPLY, Source, TopologyPart
from postroom.brokers.kafka.errors import describe
from postroom.brokers.kafka.mapping import check_topic
from postroom.brokers.kafka.topics import TopicAdmin, is_missing
from postroom.brokers.sources import TopicSources
from postroom.diagnostics import Problem
from postroom.errors import BrokerError, BrokerUnavailable, RefusedForGood, SettingsError

_ROOM_FOR_REASON = 65_536
"""Extra bytes that a dead letter may need for its reason and other headers."""
_LIMIT = 1_048_588
"""Kafka's default `max.message.bytes`."""
_DEAD_LETTER_PARTITIONS = 1
DEAD_LETTER_SETTINGS: Mapping[str, str] = {
    "max.message.bytes": str(_LIMIT + _ROOM_FOR_REASON),
    # Dead letters must not expire before someone has read them.
    "retention.ms": "-1",
}
_CHECK_INTERVAL = 0.02

Wanted = Mapping[str, Mapping[str, str]]
"""Topics with their settings."""


class Names:
    """Names consumer groups and dead-letter topics, and knows which topics others own."""

    def __init__(self, prefix: str) -> None:
        self.prefix = prefix
        self.sources = TopicSources()
        self.writes_dead_letters: dict[str, bool] = {}
        """By group, if its consumer is known."""

    def set_source(self, group: str, source: Source, *, broker_retries: bool) -> None:
        """Record what the group reads. Raises SettingsError."""
        source.require_only("Kafka", "group", "start")
        self.sources.add(group, source)
        self.writes_dead_letters[group] = broker_retries

    def group(self, group: str) -> str:
        """Return the name of the consumer group."""
        return self.sources.of(group).group or f"{self.prefix}{group}"

    def dead(self, group: str) -> str:
        """Return the name of a group's dead-letter topic; `@`, as in a tenant's, becomes `.`."""
        return f"{self.prefix}{group.replace('@', '.')}.dead"


def unreadable(names: Names, group: str, topic: str, error: BrokerError) -> Problem:
    """Explain why the group cannot read a topic."""
    if not is_missing(error):
        fix = f"grant read access to the topic {topic}"
    elif names.sources.is_foreign(topic, group):
        fix = "correct Source(topics=...), or ask the topic's owner to create it"
    else:
        fix = APPLY
    reason = error.reason.partition(f"; {APPLY}")[0]
    return Problem(problem=f"the group {group!r} cannot subscribe: {reason}", fix=fix)


def foreign_topics(names: Names, groups: Mapping[str, Sequence[str]]) -> dict[str, str]:
    """Return the topics that others own, each with a group that reads it."""
    return {
        topic: group
        for group, topics in groups.items()
        for topic in topics
        if names.sources.is_foreign(topic, group)
    }


def required_topics(
    names: Names, groups: Mapping[str, Sequence[str]], topics: Iterable[str] = ()
) -> dict[str, Mapping[str, str]]:
    """Return `topics` and those that the groups need. Raises ValueError for an invalid name."""
    found: dict[str, Mapping[str, str]] = {topic: {} for topic in topics}
    for group, mine in groups.items():
        found |= {topic: {} for topic in mine}
        if names.writes_dead_letters.get(group, True):
            found[names.dead(group)] = DEAD_LETTER_SETTINGS
    for name in found:
        try:
            check_topic(name)
        except RefusedForGood as error:
            raise ValueError(error.reason) from error
    return found


def parts(
    names: Names,
    groups: Mapping[str, Sequence[str]],
    *,
    partitions: int | None,
    replication: int | None,
) -> list[TopologyPart]:
    """Return the topics that these groups need, described for display."""
    dead = {names.dead(group) for group in groups}
    foreign = foreign_topics(names, groups)
    found = []
    for name, settings in required_topics(names, groups).items():
        if name in foreign:
            found.append(TopologyPart(kind="topic", name=name, detail="", foreign=True))
            continue
        count = _DEAD_LETTER_PARTITIONS if name in dead else partitions
        how = [
            f"{count} partitions" if count else "the broker's number of partitions",
            f"{replication} replicas" if replication else "replicated in a cluster",
            *(f"{key}={value}" for key, value in settings.items()),
        ]
        found.append(TopologyPart(kind="topic", name=name, detail=", ".join(how)))
    return found


async def create(
    topics: TopicAdmin,
    required: Wanted,
    *,
    foreign: Collection[str],
    partitions: int | None,
    replication: int | None,
    timeout: float,
) -> None:
    """Create the missing topics, except foreign ones. Raises SettingsError or BrokerUnavailable."""
    existing = await topics.describe_topics(required, timeout, to_read=True)
    missing = {}
    for name, settings in required.items():
        if name in foreign:
            continue
        answer = existing[name]
        if isinstance(answer, BrokerError):
            missing[name] = settings
        elif not settings and partitions not in {None, answer.partitions}:
            raise SettingsError(
                f"the topic {name} has {answer.partitions} partitions, not {partitions}; adding "
                "partitions would reorder keys, so change the option partitions instead"
            )
    replication = replication or (await topics.replication(timeout) if missing else -1)
    for dead in (False, True):
        some = {name: how for name, how in missing.items() if bool(how) is dead}
        if dead and some:
            highest = await topics.max_message_bytes(
                [name for name in required if not required[name]], timeout
            )
            limit = str(max(highest, _LIMIT + _ROOM_FOR_REASON))
            some = {name: {**how, "max.message.bytes": limit} for name, how in some.items()}
        made = await topics.create(
            some,
            partitions=_DEAD_LETTER_PARTITIONS if dead else partitions or -1,
            replication=replication,
        )
        for name, error in made.items():
            if error is not None and error.code() != KafkaError.TOPIC_ALREADY_EXISTS:
                reason = f"the topic {name} was not created: {describe(error)}"
                if error.code() == KafkaError.TOPIC_AUTHORIZATION_FAILED:
                    reason += "; ask an administrator to create it and to grant access"
                    reason += ', or use mode="direct", which does not need it' if dead else ""
                raise BrokerUnavailable(reason)
        await _wait_until_visible(topics, some, timeout)


async def _wait_until_visible(topics: TopicAdmin, names: Iterable[str], timeout: float) -> None:
    """Wait until these topics appear in the metadata, which lags behind their creation."""
    until = time.monotonic() + timeout
    left = list(names)
    while left:
        answers = await topics.describe_topics(left, timeout, to_read=True)
        left = [name for name in left if is_missing(answers[name])]
        if left and time.monotonic() > until:
            raise BrokerUnavailable(f"the topic {left[0]} was created, but is not visible yet")
        if left:
            await asyncio.sleep(_CHECK_INTERVAL)
