"""The sources of a broker's groups: the existing streams, topics and queues that they read."""

from collections.abc import Mapping, Sequence
from dataclasses import replace

from postroom.broker import Source, TopologyPart
from postroom.errors import SettingsError, TopologyMissing

DEFAULT_SOURCE = Source()


class StreamSources:
    """Tells the groups that read an existing stream from those that read Postroom's own."""

    def __init__(self) -> None:
        self._sources: dict[str, Source] = {}

    def add(self, group: str, source: Source) -> None:
        """Record a group's source. Raises SettingsError."""
        if source.stream is None and (fields := source.other_than("start")):
            raise SettingsError(f"Source({fields[0]}=...) also needs stream=, the stream to read")
        for name, other in self._sources.items():
            is_same = (other.stream, other.group or name) == (source.stream, source.group or group)
            if is_same and name != group:
                raise SettingsError(
                    f"the consumers {name} and {group} would each get only a part of the stream "
                    f"{source.stream!r}; give each its own Source(group=...)"
                )
        self._sources[group] = source

    def of(self, group: str) -> Source:
        """Return a group's source."""
        return self._sources.get(group, DEFAULT_SOURCE)

    @property
    def foreign(self) -> list[str]:
        """The groups that read an existing stream."""
        return [group for group, source in self._sources.items() if source.stream]

    @property
    def all_foreign(self) -> bool:
        """Whether there are groups, and none of them reads Postroom's own streams."""
        return 0 < len(self.foreign) == len(self._sources)

    @property
    def any_own(self) -> bool:
        """Whether a group reads Postroom's own streams."""
        return len(self.foreign) < len(self._sources)

    def own(self, groups: Mapping[str, Sequence[str]]) -> dict[str, Sequence[str]]:
        """Return those of these groups that read Postroom's own streams."""
        return {group: topics for group, topics in groups.items() if not self.of(group).stream}


class TopicSources:
    """Knows what each group reads, and so which topics and queues others own."""

    def __init__(self) -> None:
        self._sources: dict[str, Source] = {}
        self._foreign: set[str] = set()
        self._readers: dict[tuple[str, str], str] = {}
        """By topic and name in the broker: the consumer that reads it."""

    def add(self, group: str, source: Source) -> None:
        """Record a group's source. Raises SettingsError if two would share its messages."""
        consumer = group.partition("@")[0]  # the topics of its tenants have different prefixes
        names = [source.queue] if source.queue else source.topics
        for name in names:
            if source.queue:
                reader, key = group, (name, "")
            else:
                reader, key = consumer, (name, source.group or consumer)
            if (other := self._readers.setdefault(key, reader)) != reader:
                raise SettingsError(
                    f"the consumers {other} and {reader} would each get only a part of {name}; "
                    f"give each its own {'queue' if source.queue else 'group'}"
                )
        self._sources[group] = source
        self._foreign.update(names)

    def of(self, group: str) -> Source:
        """Return a group's source."""
        return self._sources.get(group, DEFAULT_SOURCE)

    def is_foreign(self, name: str, group: str = "") -> bool:
        """Return whether a source names the topic or queue, which this group uses."""
        tenant = group.partition("@")[2]
        return name in self._foreign or name.removeprefix(f"{tenant}.") in self.of(group).topics


def group_must_exist(source: Source) -> bool:
    """Whether the group is never created: under a misspelled name, it would repeat the history."""
    return source.group is not None and source.start == "earliest"


def missing_stream(source: Source) -> TopologyMissing:
    """Return the error for a named stream that does not exist."""
    return TopologyMissing(
        f"the stream {source.stream!r} does not exist; correct Source(stream=...), or let its "
        "owner create it"
    )


def missing_group(source: Source, kind: str) -> TopologyMissing:
    """Return the error for a named group that does not exist; `kind` is the broker's term."""
    return TopologyMissing(
        f"the stream {source.stream!r} has no {kind} {source.group!r}; correct Source(group=...), "
        f"or leave it out to get a new {kind}"
    )


def with_state(part: TopologyPart, *, exists: bool) -> TopologyPart:
    """Return the part as found or missing."""
    return replace(part, state="found" if exists else "missing")
