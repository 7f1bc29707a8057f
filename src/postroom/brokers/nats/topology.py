"""Define and create the JetStream topology: three streams, and a consumer per group.

The streams hold the messages, the dead letters and the failed attempts.

With `max_bytes_required`, a new stream gets the smallest of 1 GiB, the account's limit per stream,
and a quarter of the account's free storage.
"""

import re
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import UTC, timedelta
from typing import Any, Literal
from urllib.parse import quote, unquote

from postroom._internal.clock import check_span
from postroom.broker import Source, TopologyPart
from postroom.brokers.client import check_positive
from postroom.brokers.nats.connection import NotPermitted
from postroom.brokers.nats.jetstream import (
    MAX_BYTES_REQUIRED,
    NO_PLACEMENT,
    NO_REPLICAS,
    ApiError,
    JetStream,
    any_covers,
)
from postroom.brokers.nats.mapping import is_subject
from postroom.brokers.sources import DEFAULT_SOURCE, with_state
from postroom.errors import SettingsError
from postroom.store.lane import LANES

_LONGEST_NAME = 255
_SECOND = 1_000_000_000
_DEFAULT_BYTES = 2**30
_DEFAULT_REPLICAS = 3
FORBIDDEN_CHARACTERS = frozenset(" .*>/\\\t\r\n")
_PARTITION = re.compile(r"@[0-9]+of[0-9]+$")


@dataclass(frozen=True, slots=True, kw_only=True)
class Names:
    """Builds the names of streams, consumers and subjects."""

    stream: str
    partition: int | None = None
    """The partition to which consumers, replays and failed attempts belong."""
    partitions: int | None = None
    source: Source = DEFAULT_SOURCE

    @property
    def consumed_stream(self) -> str:
        """The stream to which the consumers belong."""
        return self.source.stream or self.stream

    def split(self, partitions: int | None) -> list[Names]:
        """Return the names of each partition; without partitions, only the plain names."""
        numbers = [None] if partitions is None else range(partitions)
        return [replace(self, partition=number, partitions=partitions) for number in numbers]

    def consumer(self, group: str) -> str:
        """Return a group's consumer name. Raises ValueError if it is empty or too long."""
        name = self.source.group or _token(group)
        if self.partition is not None:
            name += f"@{self.partition}of{self.partitions}"
        if not group or len(name) > _LONGEST_NAME:
            raise ValueError(
                f"the group {group[:40]!r} cannot name a consumer: it is empty or too long"
            )
        return name

    def group(self, consumer: str) -> str:
        """Return the group whose consumer has that name."""
        return unquote(_PARTITION.sub("", consumer))

    def is_partition(self, consumer: str) -> bool:
        """Whether this is the name of a partition's consumer."""
        return _PARTITION.search(consumer) is not None

    def is_ours(self, consumer: Mapping[str, Any]) -> bool:
        """Whether a consumer, as the server describes it, belongs to a Postroom group."""
        ours = f"{self.stream}.again.{_PARTITION.sub('', consumer['name'])}."
        return any(f"{subject}.".startswith(ours) for subject in filters(consumer["config"]))

    def lanes(self, topic: str) -> str:
        """Return the subject pattern of a partitioned topic's lanes."""
        return self.lane("*", topic)

    def lane(self, lane: int | str, topic: str) -> str:
        """Return the subject of one lane of a partitioned topic."""
        return f"{self.stream}-lane.{lane}.{topic}"

    def topic_of_lane(self, subject: str) -> str | None:
        """Return the topic of a lane's subject or pattern; None for other subjects."""
        first, _, rest = subject.partition(".")
        return rest.partition(".")[2] if first == f"{self.stream}-lane" else None

    def subjects(self, topic: str, *, laned: bool) -> list[str]:
        """Return the subjects on which the consumer receives a topic."""
        if self.partition is None or self.partitions is None:
            return [topic, self.lanes(topic)] if laned else [topic]
        lanes = [self.lane(lane, topic) for lane in range(self.partition, LANES, self.partitions)]
        return lanes if self.partition else [topic, *lanes]

    def topics_in(self, subjects: Iterable[str]) -> list[str]:
        """Return the topics among a consumer's filter subjects."""
        topics = (self.topic_of_lane(subject) or subject for subject in subjects)
        return [one for one in dict.fromkeys(topics) if not one.startswith(f"{self.stream}.again.")]

    def layout_key(self, group: str) -> str:
        """Return the key of the stream's metadata that holds a group's number of partitions."""
        return f"postroom.partitions.{_token(group)}"

    def partitions_in(self, stream: Mapping[str, Any] | None, group: str) -> int | None:
        """Return a group's number of partitions from the server's description of the stream."""
        metadata = (stream or {}).get("config", {}).get("metadata") or {}
        text = str(metadata.get(self.layout_key(group), ""))
        return int(text) if text.isdecimal() and 1 <= int(text) <= LANES else None

    def members_subject(self, group: str, partitions: int) -> str:
        """Return the subject that lists a group's subscriptions and their partitions."""
        scope = f"of-{_token(self.source.stream)}" if self.source.stream else partitions
        return f"{self.attempts}.{_token(group)}.members-{scope}"

    def checkpoint(self, group: str) -> str:
        """Return the subject of the position from which a group's gaps are counted."""
        return f"{self.attempts}.{_token(group)}.checkpoint"

    def _scope(self, group: str) -> str:
        return _token(group) if self.partition is None else f"{_token(group)}.{self.partition}"

    def replay_subject(self, group: str) -> str:
        """Return the subject of a group's replayed dead letters."""
        return f"{self.stream}.again.{self._scope(group)}"

    @property
    def all_replays(self) -> str:
        """The subject pattern of all groups' replayed dead letters."""
        return f"{self.stream}.again.>"

    @property
    def dead(self) -> str:
        """The name of the dead-letter stream."""
        return f"{self.stream}-dead"

    def dead_subject(self, group: str | None) -> str:
        """Return the subject of a group's dead letters, or of all."""
        return f"{self.dead}.{'>' if group is None else _token(group)}"

    @property
    def attempts(self) -> str:
        """The stream in which failed attempts are counted."""
        return f"{self.stream}-tries"

    def attempts_subject(self, group: str, sequence: int | None) -> str:
        """Return the subject that counts the failed attempts of one message, or of all."""
        return f"{self.attempts}.{self._scope(group)}.{'*' if sequence is None else sequence}"

    def group_attempts(self, group: str) -> str:
        """Return the subject pattern of all of a group's records in the stream of attempts."""
        return f"{self.attempts}.{_token(group)}.>"


def _token(group: str) -> str:
    return quote(group, safe="").replace(".", "%2E")


def check_stream_name(name: str) -> None:
    """Raise ValueError for an invalid stream name."""
    if (
        not name
        or len(name) > _LONGEST_NAME - len("-tries")
        or not FORBIDDEN_CHARACTERS.isdisjoint(name)
    ):
        raise ValueError(
            f"stream {name[:40]!r} is not a valid name: no spaces, dots, *, > or slashes, at most "
            f"{_LONGEST_NAME - len('-attempts')} characters"
        )


def is_filter(text: str) -> bool:
    """Whether the text is a valid subject or wildcard pattern for a stream."""
    words = text.split(".")
    if words[-1] == ">":
        words.pop()
    return is_subject(".".join("x" if word == "*" else word for word in words) or "x")


@dataclass(frozen=True, slots=True, kw_only=True)
class TopologyOptions:
    """Settings for streams and consumers. None means the server's default or the existing value."""

    replicas: int | None = None
    max_age: timedelta | None = None
    """Messages are deleted after this time, even if they are unacknowledged."""
    max_bytes: int | None = None
    duplicate_window: timedelta | None = None
    ack_wait: timedelta | None = None
    subjects: Sequence[str] = ()
    """The stream's subjects in addition to the groups' topics."""

    def __post_init__(self) -> None:
        """Raise ValueError for invalid settings."""
        for what, span in (
            ("ack_wait", self.ack_wait),
            ("duplicate_window", self.duplicate_window),
        ):
            if span is not None:
                check_span(what, span, least=timedelta(seconds=0.1), most=timedelta(days=1))
        if self.max_age is not None:
            check_span("max_age", self.max_age, least=timedelta(seconds=1))
        check_positive(replicas=self.replicas, max_bytes=self.max_bytes)
        for each in self.subjects:
            if not is_filter(each):
                raise ValueError(f"subjects: {each[:40]!r} is not a valid subject")

    def stream(self, names: Names, topics: Sequence[str]) -> dict[str, Any]:
        """Return the configuration of the main stream."""
        wanted = [names.all_replays, *self.subjects]
        wanted += [topic for topic in topics if not any_covers(wanted, topic)]
        config = self._stream(names.stream, wanted)
        if self.max_age is not None:
            config["max_age"] = _nanos(self.max_age)
        if self.max_bytes is not None:
            config["max_bytes"] = self.max_bytes
        if self.duplicate_window is not None:
            config["duplicate_window"] = _nanos(self.duplicate_window)
        return config

    def dead(self, names: Names) -> dict[str, Any]:
        """Return the configuration of the stream of dead letters."""
        return self._stream(names.dead, [f"{names.dead}.>"])

    def attempts(self, names: Names) -> dict[str, Any]:
        """Return the configuration of the stream of failed attempts, one record per message."""
        made = self._stream(names.attempts, [f"{names.attempts}.>"])
        return {**made, "discard": "old", "max_msgs_per_subject": 1}

    def consumer(
        self, names: Names, group: str, topics: Sequence[str], laned: Collection[str] = ()
    ) -> dict[str, Any]:
        """Return the configuration of a group's consumer; the topics `laned` have lanes."""
        subjects = [one for topic in topics for one in names.subjects(topic, laned=topic in laned)]
        config = {
            "durable_name": names.consumer(group),
            "deliver_policy": "all",
            "ack_policy": "explicit",
            "replay_policy": "instant",
            # Postroom limits attempts itself, and waiting retries must not block other messages.
            "max_deliver": -1,
            "max_ack_pending": -1,  # waiting retries would count against a limit
            "filter_subjects": [names.replay_subject(group), *subjects],
        }
        if self.ack_wait is not None:
            config["ack_wait"] = _nanos(self.ack_wait)
        return config

    def _stream(self, name: str, subjects: Sequence[str]) -> dict[str, Any]:
        config: dict[str, Any] = {
            "name": name,
            "subjects": list(subjects),
            "storage": "file",
            "retention": "limits",
            # If a limit is set later, a full stream refuses the message and the relay keeps it.
            "discard": "new",
        }
        if self.replicas is not None:
            config["num_replicas"] = self.replicas
        return config


Groups = Mapping[str, Sequence[str]]


def parts(
    names: Names,
    options: TopologyOptions,
    groups: Groups,
    partitions: int | None,
    source_of: Callable[[str], Source],
) -> list[TopologyPart]:
    """Return the streams and consumers of these groups. Raises ValueError for invalid names."""
    main = options.stream(names, _topics(groups))
    if partitions is not None:
        main["subjects"] += map(names.lanes, _topics(groups))
    streams = (main, options.dead(names), options.attempts(names))
    found = [stream_part(config) for config in streams]
    for group, topics in groups.items():
        for part in names.split(partitions):
            config = options.consumer(part, group, topics) | start_settings(source_of(group))
            found.append(consumer_part(names, config))
    return found


def stream_part(config: Mapping[str, Any]) -> TopologyPart:
    """Describe a stream of ours."""
    return TopologyPart(kind="stream", name=config["name"], detail=_detail(config))


def consumer_part(names: Names, config: Mapping[str, Any]) -> TopologyPart:
    """Describe a consumer of ours."""
    name = f"{names.consumed_stream} > {config['durable_name']}"
    return TopologyPart(kind="consumer", name=name, detail=_detail(config))


def filter_part(group: str, topic: str, state: Literal["missing", "unused"]) -> TopologyPart:
    """Describe a topic that a group's consumers lack, or do not need."""
    detail = "a filter subject of its consumer"
    return TopologyPart(kind="filter", name=f"{topic} -> {group}", detail=detail, state=state)


async def inspect(api: JetStream, part: TopologyPart) -> TopologyPart:
    """Return a stream or consumer with its state, if we may read it."""
    stream, _, consumer = part.name.partition(" > ")
    try:
        info = await (api.consumer(stream, consumer) if consumer else api.stream(stream))
    except NotPermitted:
        return part
    return with_state(part, exists=info is not None)


def start_settings(source: Source) -> dict[str, Any]:
    """Return the settings with which a new consumer begins at the source's `start`."""
    if isinstance(source.start, str):
        return {"deliver_policy": "new"} if source.start == "latest" else {}
    start = source.start.astimezone(UTC).isoformat().replace("+00:00", "Z")
    return {"deliver_policy": "by_start_time", "opt_start_time": start}


async def create_streams(
    api: JetStream, names: Names, options: TopologyOptions, groups: Groups
) -> None:
    """Create the missing streams of these groups; add missing subjects, and remove none.

    Raises SettingsError if one exists with different settings.
    """
    topics = _topics(groups)
    await _stream(api, options.stream(names, topics), topics)
    await _stream(api, options.dead(names), [f"{names.dead}.>"])
    await create_attempts_stream(api, names, options)


async def create_attempts_stream(api: JetStream, names: Names, options: TopologyOptions) -> None:
    """Create the stream of failed attempts and leases, if it is missing."""
    await _stream(api, options.attempts(names), [f"{names.attempts}.>"])


async def _stream(api: JetStream, wanted: Mapping[str, Any], subjects: Sequence[str]) -> None:
    name = wanted["name"]
    found = await api.stream(name)
    if found is None:
        try:
            await _create_replicated(api, wanted)
        except SettingsError:
            # Another client may have created it meanwhile, with its own subjects.
            if (found := await api.stream(name)) is None:
                raise
        else:
            return
    config = found["config"]
    for option in (
        "num_replicas",
        "max_age",
        "max_bytes",
        "duplicate_window",
        "max_msgs_per_subject",
    ):
        if option in wanted and config.get(option) != wanted[option]:
            raise SettingsError(
                f"stream {name!r} exists with different settings: {option} is "
                f"{config.get(option)}, not {wanted[option]}; change it or the URL option"
            )
    ours = [each for each in wanted["subjects"] if each not in subjects]
    await add_subjects(api, config, [*ours, *subjects])


async def _create_replicated(api: JetStream, config: Mapping[str, Any]) -> None:
    """The server's default is one replica, even in a cluster."""
    if "num_replicas" not in config:
        try:
            return await _create_stream(api, {**config, "num_replicas": _DEFAULT_REPLICAS})
        except (SettingsError, ApiError) as error:
            cause = error if isinstance(error, ApiError) else error.__cause__
            number = cause.number if isinstance(cause, ApiError) else None
            if number in NO_PLACEMENT:
                raise SettingsError(
                    f"{error.reason}; if {_DEFAULT_REPLICAS} replicas are too many for this "
                    "cluster or account, set the URL option `replicas`"
                ) from error
            if number not in NO_REPLICAS:
                raise
    return await _create_stream(api, config)


async def _create_stream(api: JetStream, config: Mapping[str, Any]) -> None:
    try:
        await api.create_stream(config)
    except SettingsError as error:
        cause = error.__cause__
        if not isinstance(cause, ApiError) or cause.number != MAX_BYTES_REQUIRED:
            raise
        size = _default_size(await api.request("INFO"), config.get("num_replicas", 1))
        await api.create_stream({**config, "max_bytes": size})


def _default_size(account: Mapping[str, Any], replicas: int) -> int:
    """Return a `max_bytes` within the account's limits that leaves space for other streams."""
    tier = (account.get("tiers") or {}).get(f"R{replicas}", account)
    limits, sizes = tier["limits"], [_DEFAULT_BYTES]
    if limits.get("storage_max_stream_bytes", 0) > 0:
        sizes.append(limits["storage_max_stream_bytes"])
    if limits.get("max_storage", 0) > 0:
        used = max(tier.get("reserved_storage", 0), tier.get("storage", 0))
        sizes.append((limits["max_storage"] - used) // (4 * replicas))
    return max(min(sizes), 1)


async def add_subjects(api: JetStream, config: Mapping[str, Any], subjects: Sequence[str]) -> None:
    """Add missing subjects to an existing stream."""
    existing = config.get("subjects") or []
    missing = [each for each in dict.fromkeys(subjects) if not any_covers(existing, each)]
    if missing:
        kept = [each for each in existing if not any_covers(missing, each)]
        await api.update_stream({**config, "subjects": [*kept, *missing]})


async def create_consumer(
    api: JetStream, names: Names, wanted: Mapping[str, Any], initial: Mapping[str, Any]
) -> None:
    """Create a consumer, with the further settings `initial`, or add its missing subjects."""
    found = await api.consumer(names.stream, wanted["durable_name"])
    if found is None:
        await api.upsert_consumer(names.stream, {**wanted, **initial})
        return
    config = found["config"]
    check_consumer(config)
    if "ack_wait" in wanted and config.get("ack_wait") != wanted["ack_wait"]:
        raise SettingsError(
            f"consumer {wanted['durable_name']!r} exists with different settings: ack_wait is "
            f"{config.get('ack_wait')}, not {wanted['ack_wait']} ns; change it or the URL option"
        )
    await add_filters(api, names, config, wanted["filter_subjects"])


async def add_filters(
    api: JetStream, names: Names, config: Mapping[str, Any], subjects: Sequence[str]
) -> None:
    """Add missing subjects to an existing consumer's filter."""
    existing = filters(config)
    missing = [each for each in dict.fromkeys(subjects) if not any_covers(existing, each)]
    if missing:
        kept = [each for each in existing if not any_covers(missing, each)]
        await set_filters(api, names, config, [*kept, *missing])


async def set_filters(
    api: JetStream, names: Names, config: Mapping[str, Any], subjects: Sequence[str]
) -> None:
    """Replace an existing consumer's filter."""
    kept = {name: value for name, value in config.items() if name != "filter_subject"}
    await api.upsert_consumer(names.consumed_stream, {**kept, "filter_subjects": list(subjects)})


def check_consumer(config: Mapping[str, Any], *, foreign: bool = False) -> None:
    """Raise SettingsError for a push consumer, or for one that could lose messages."""
    name = config.get("durable_name")
    fix = "delete it, and let `postroom topology MODULE:CONSUMER --apply` recreate it"
    if foreign:
        fix = 'name a new one beside it, with Source(group=..., start="latest" or a time)'
    if foreign and config.get("headers_only"):
        raise SettingsError(f"consumer {name!r} delivers no payloads (headers_only); {fix}")
    if config.get("deliver_subject"):
        raise SettingsError(f"consumer {name!r} is a push consumer; {fix}")
    if config.get("ack_policy") != "explicit":
        raise SettingsError(f"consumer {name!r} does not use ack_policy explicit; {fix}")
    if config.get("max_deliver", -1) > 0:
        fix = "set its max_deliver to -1; Postroom limits the attempts itself" if foreign else fix
        raise SettingsError(
            f"consumer {name!r} silently drops a message after {config['max_deliver']} "
            f"deliveries (max_deliver); {fix}"
        )


def stored_subjects(config: Mapping[str, Any]) -> list[str]:
    """Return the subjects that a stream may contain."""
    indirect = any(config.get(name) for name in ("mirror", "sources", "subject_transform"))
    return [">"] if indirect else list(config.get("subjects") or [])


def filters(config: Mapping[str, Any]) -> list[str]:
    """Return the subjects that a consumer receives."""
    single = config.get("filter_subject")
    return [single] if single else list(config.get("filter_subjects") or [">"])


def _topics(groups: Groups) -> list[str]:
    found = list(dict.fromkeys(topic for topics in groups.values() for topic in topics))
    for topic in found:
        if not is_subject(topic):
            raise ValueError(f"the topic {topic[:40]!r} is not a valid NATS subject")
    return found


def _detail(config: Mapping[str, Any]) -> str:
    settings = (
        f"{name}={_describe(value)}" for name, value in config.items() if "name" not in name
    )
    return ", ".join(settings)


def _describe(value: object) -> str:
    return " ".join(map(str, value)) if isinstance(value, list) else str(value)


def _nanos(span: timedelta) -> int:
    return round(span.total_seconds() * _SECOND)
