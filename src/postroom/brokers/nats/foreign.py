"""Check, join and describe a stream that others own. Only a consumer that we made is changed.

Without `group`, the JetStream consumer has the name of Postroom's consumer. The one reader owns a
lease in the stream `postroom-tries`. Without that stream, a process takes over when nobody has
pulled or acknowledged for `ack_wait`. The consumer and `doctor` warn of settings that can lose
messages: the stream's limits, memory storage and `inactive_threshold`.
"""

from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

from postroom.broker import APPLY, Source, TopologyPart
from postroom.brokers.nats import topology
from postroom.brokers.nats.connection import NotPermitted
from postroom.brokers.nats.jetstream import JetStream, any_covers, covers, overlaps
from postroom.brokers.nats.topology import Names, TopologyOptions, filters
from postroom.brokers.sources import group_must_exist, missing_group, missing_stream
from postroom.diagnostics import Problem
from postroom.errors import InvalidOperation, SettingsError

_GROUP_KEY = "postroom.group"
"""The key in the metadata of a consumer that Postroom has created."""
Config = Mapping[str, Any]


def check_source(source: Source, *, broker_retries: bool) -> None:
    """Raise SettingsError if a source with a stream cannot be read."""
    if broker_retries:
        raise SettingsError(
            'mode="broker" cannot read Source(stream=...) on NATS, because a replay would publish '
            'into that stream; use mode="direct" or mode="store-first"'
        )
    for name in filter(None, (source.stream, source.group)):
        if not topology.FORBIDDEN_CHARACTERS.isdisjoint(name):
            raise SettingsError(
                f"{name!r} cannot name a NATS stream or consumer; subjects go in Source(topics=...)"
            )
    for topic in source.topics:
        _subjects_of(topic)


def _subjects_of(topic: str) -> list[str]:
    """Return the filter subjects of a topic or pattern. Raises SettingsError."""
    parent, _, last = topic.rpartition(".")
    subjects = [topic]
    if last == "#":
        subjects = [parent, f"{parent}.>"] if parent else [">"]
    if "#" in parent.split(".") or not all(map(topology.is_filter, subjects)):
        raise SettingsError(
            f"NATS cannot match the topic {topic!r}; use words without spaces, * for one word, "
            "and # or > only at the end"
        )
    return subjects


@dataclass(frozen=True, slots=True)
class ForeignGroup:
    """A group whose source names a stream. Methods raise BrokerUnavailable and SettingsError."""

    names: Names
    options: TopologyOptions
    group: str
    topics: Sequence[str]
    """Empty to receive the whole stream."""

    @property
    def subjects(self) -> list[str]:
        """The subjects to receive. The server refuses one that another covers."""
        wanted = {subject for topic in self.topics for subject in _subjects_of(topic)} or {">"}
        return [
            subject
            for subject in sorted(wanted)
            if not any(covers(other, subject) for other in wanted - {subject})
        ]

    def parts(self) -> list[TopologyPart]:
        """Return the stream, our stream for leases, and the consumer."""
        stream = self.names.consumed_stream
        consumer = topology.consumer_part(self.names, self._config())
        if group_must_exist(self.names.source):
            detail = "keeps its settings and position"
            consumer = TopologyPart(
                kind="consumer", name=consumer.name, detail=detail, foreign=True
            )
        return [
            TopologyPart(kind="stream", name=stream, detail="keeps its settings", foreign=True),
            topology.stream_part(self.options.attempts(self.names)),
            consumer,
        ]

    async def consumer(self, api: JetStream) -> dict[str, Any] | None:
        """Return the consumer's configuration and state, or None if it does not exist."""
        return await api.consumer(self.names.consumed_stream, self.names.consumer(self.group))

    async def require_foreign_parts(self, api: JetStream) -> dict[str, Any] | None:
        """Return the consumer, or None if it is for us to create. Raises TopologyMissing."""
        if consumer := await self.consumer(api):
            return consumer
        if await self._stream(api) is None:
            raise missing_stream(self.names.source)
        if group_must_exist(self.names.source):
            raise missing_group(self.names.source, "consumer")
        return None

    async def apply(self, api: JetStream) -> None:
        """Create or extend our consumer and, if permitted, the stream for leases."""
        consumer = await self.require_foreign_parts(api)
        if consumer is None:
            await api.upsert_consumer(self.names.consumed_stream, self._config())
        elif self._is_ours(consumer["config"]):
            await topology.add_filters(api, self.names, consumer["config"], self.subjects)
        with suppress(NotPermitted):
            await topology.create_attempts_stream(api, self.names, self.options)

    async def can_store_leases(self, api: JetStream) -> bool:
        """Return whether the stream for leases exists and is visible."""
        with suppress(NotPermitted):
            return await api.stream(self.names.attempts) is not None
        return False

    async def compare(self, api: JetStream) -> tuple[list[str], list[str]]:
        """Return the filter subjects that our consumer lacks, and those that it does not need."""
        consumer = await self.consumer(api)
        if consumer is None or not self._is_ours(consumer["config"]):
            return [], []
        received = filters(consumer["config"])
        missing = [subject for subject in self.subjects if not any_covers(received, subject)]
        unused = [subject for subject in received if not any_covers(self.subjects, subject)]
        return missing, unused

    async def remove_unused(self, api: JetStream) -> None:
        """Restrict our consumer to the topics."""
        _, unused = await self.compare(api)
        if unused and (consumer := await self.consumer(api)):
            await topology.set_filters(api, self.names, consumer["config"], self.subjects)

    async def drop(self, api: JetStream, topics: Sequence[str] | None) -> int:
        """Delete our consumer; return its unfinished messages. Raises InvalidOperation."""
        if (consumer := await self.consumer(api)) is None:
            return 0
        if not self._is_ours(consumer["config"]):
            raise InvalidOperation(
                f"Postroom did not create the consumer {consumer['name']!r}",
                fix="tell its owner that it is no longer used",
            )
        if topics is not None:
            raise InvalidOperation(
                f"the source of {self.group!r} sets its topics",
                fix="change Source(topics=...), and run `postroom topology`",
            )
        await api.delete_consumer(self.names.consumed_stream, consumer["name"])
        return int(consumer["num_pending"]) + int(consumer["num_ack_pending"])

    async def check(self, api: JetStream, *, repair: bool) -> list[Problem]:
        """Report topics that do not arrive, and settings that can lose messages."""
        consumer = await self.consumer(api)
        stream = await self._stream(api)
        if consumer is None or stream is None:
            return []
        config = consumer["config"]
        try:
            topology.check_consumer(config, foreign=True)
        except SettingsError as error:
            problem, _, fix = error.reason.rpartition("; ")
            # With `repair`, `subscribe` follows and raises it.
            return [] if repair else [Problem(problem=problem, fix=fix, refuses=True)]
        if repair and self._is_ours(config):
            with suppress(NotPermitted):
                await topology.add_filters(api, self.names, config, self.subjects)
                config = {**config, "filter_subject": "", "filter_subjects": self.subjects}
        return [*self._missing_topics(stream, config), *_losses(stream, config)]

    def _missing_topics(self, stream: Config, consumer: Config) -> Iterator[Problem]:
        received = filters(consumer)
        is_ours = self._is_ours(consumer)
        for topic in self.topics or [">"]:
            subjects = _subjects_of(topic)
            problem = f"the consumer {self.names.consumer(self.group)!r} does not receive {topic}"
            if not overlaps(topology.stored_subjects(stream), subjects):
                problem = f"the stream {stream['name']!r} has no subject that matches {topic}"
                yield Problem(problem=problem, fix="correct Source(topics=...)")
            elif is_ours and not all(any_covers(received, subject) for subject in subjects):
                yield Problem(problem=problem, fix=APPLY)
            elif not overlaps(received, subjects):
                yield Problem(problem=problem, fix="ask its owner to add that filter subject")

    async def _stream(self, api: JetStream) -> Config | None:
        try:
            stream = await api.stream(self.names.consumed_stream)
        except NotPermitted:  # consuming does not need this permission
            return {"name": self.names.consumed_stream, "subjects": [">"]}
        return stream["config"] if stream else None

    def _is_ours(self, consumer: Config) -> bool:
        return (consumer.get("metadata") or {}).get(_GROUP_KEY) == self.group

    def _config(self) -> dict[str, Any]:
        return {
            **self.options.consumer(self.names, self.group, ()),
            **topology.start_settings(self.names.source),
            "filter_subjects": self.subjects,
            "metadata": {_GROUP_KEY: self.group},
        }


def _losses(stream: Config, consumer: Config) -> Iterator[Problem]:
    """Yield the settings with which JetStream drops messages that were not handled."""
    limits = ["max_age"]
    if stream.get("discard") != "new":
        limits += ["max_msgs", "max_bytes"]
    if not stream.get("discard_new_per_subject"):
        limits.append("max_msgs_per_subject")
    if limited := [name for name in limits if stream.get(name, 0) > 0]:
        yield Problem(
            problem=f"the stream {stream['name']!r} deletes messages at its "
            f"{' and '.join(limited)}, even if they were not handled",
            fix="alert on the backlog before it reaches that limit",
            advisory=True,
        )
    problems = []
    about = f"the consumer {consumer.get('name') or consumer.get('durable_name')!r}"
    if stream.get("storage") == "memory":
        problems.append(
            f"the stream {stream['name']!r} has memory storage, which a restart empties"
        )
    if consumer.get("inactive_threshold"):
        problems.append(f"{about} loses its position when it is idle for its inactive_threshold")
    for problem in problems:
        yield Problem(problem=problem, fix="ask its owner to change that setting", advisory=True)
